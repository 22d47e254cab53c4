import { render } from "preact";
import { keepLink } from "./api/link";
import { App } from "./App";
import "./style.css";
import { loadEditors } from "./ui/Code";

const FIRST_VIEW_MS = 1500;

keepLink();
render(<App />, document.body);
// Before they are needed: only the member that served the page has them, and it may fail.
setTimeout(loadEditors, FIRST_VIEW_MS);
