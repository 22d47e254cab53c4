import { render } from "preact";
import { keepLink } from "./api/link";
import { App } from "./App";
import "./style.css";
import { loadEditors } from "./ui/Code";

const FIRST_VIEW_MS = 1500;

keepLink();
render(<App />, document.body);
// Before they are needed: only the member that served the page has them, and it may fail.
// If it has failed already, the view that needs an editor shows the error.
setTimeout(() => loadEditors().catch(console.info), FIRST_VIEW_MS);
