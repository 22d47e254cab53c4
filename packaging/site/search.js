// Shows the sections that best match the query in the address, each with its best line.
// sections.py provides SECTIONS, and Sphinx's language_data.js provides Stemmer and stopwords.
"use strict";

const MOST_RESULTS = 30;
const EXCERPT_LENGTH = 240;
const stemmer = new Stemmer();
const stems = new Map();

/** Returns the words of a text. A flag or a setting counts as its parts. */
function wordsOf(text) {
  return (text.toLowerCase().match(/[\p{L}\p{N}]+/gu) ?? []).filter((word) => !stopwords.has(word));
}

function termsOf(text) {
  return wordsOf(text).map((word) => {
    if (!stems.has(word)) stems.set(word, stemmer.stemWord(word));
    return stems.get(word);
  });
}

/** Returns the sections that have a word of the query, the best first. The score is BM25 with some bonuses. */
function search(query) {
  const wanted = [...new Set(termsOf(query))];
  const phrase = query.trim().toLowerCase();
  const sections = SECTIONS.map((section) => ({
    ...section,
    terms: termsOf([section.page, section.heading, ...section.lines].join(" ")),
  }));
  const usualLength = sections.reduce((sum, section) => sum + section.terms.length, 0) / sections.length;
  const rarity = (term) => Math.log(1 + sections.length / (1 + sections.filter((each) => each.terms.includes(term)).length));
  const weights = new Map(wanted.map((term) => [term, rarity(term)]));
  const total = [...weights.values()].reduce((sum, weight) => sum + weight, 0);

  /** Returns how much of the query a text has, up to 1; and 1 more if it has the query as it was typed. */
  function share(text) {
    const terms = termsOf(text);
    const weight = wanted.reduce((sum, term) => sum + (terms.includes(term) ? weights.get(term) : 0), 0);
    return weight / total + (text.toLowerCase().includes(phrase) ? 1 : 0);
  }

  function rated(section) {
    const damping = 0.6 + (0.6 * section.terms.length) / usualLength;
    let score = 0;
    for (const [term, weight] of weights) {
      const count = section.terms.filter((each) => each === term).length;
      score += (weight / total) * ((2.2 * count) / (count + damping));
    }
    const line = section.lines.reduce((best, each) => (share(each) > share(best) ? each : best), section.lines[0] ?? "");
    // A row of a table that begins with the query defines it.
    const definition = line.toLowerCase().replace(/^-+/, "").startsWith(phrase.replace(/^-+/, "")) ? 0.5 : 0;
    score += 0.8 * share(section.heading) + 0.3 * share(section.page) + 0.5 * share(line) + definition;
    return { ...section, line, score: score * section.weight };
  }

  const found = sections.filter((section) => wanted.some((term) => section.terms.includes(term)));
  return found.map(rated).sort((one, other) => other.score - one.score);
}

/** Returns the part of a long line in which the query's longest word is. */
function excerpt(line, query) {
  const [longest] = wordsOf(query).sort((one, other) => other.length - one.length);
  const position = line.toLowerCase().indexOf(longest);
  const start = position < EXCERPT_LENGTH - 60 ? 0 : line.lastIndexOf(" ", position - 60) + 1;
  const end = start + EXCERPT_LENGTH;
  return `${start ? "… " : ""}${line.slice(start, end)}${end < line.length ? " …" : ""}`;
}

function show(query) {
  const results = search(query).slice(0, MOST_RESULTS);
  for (const result of results) {
    const [item, link, text] = ["li", "a", "p"].map((tag) => document.createElement(tag));
    link.href = result.address;
    link.textContent = result.heading === result.page ? result.page : `${result.page} › ${result.heading}`;
    text.textContent = excerpt(result.line, query);
    item.append(link, text);
    document.getElementById("results").append(item);
  }
  document.getElementById("found").textContent = results.length ? `The best matches for “${query}”:` : `Nothing matches “${query}”.`;
  for (const field of document.querySelectorAll("input[name=q]")) field.value = query;
}

show(new URLSearchParams(location.search).get("q") ?? "");
