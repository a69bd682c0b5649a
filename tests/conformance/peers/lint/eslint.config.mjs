// ESLint's recommended rules. The console's pages run in a browser, the other files on Node.js, and browser tests in both.
import js from "@eslint/js";
import globals from "globals";

const CONSOLE_PAGES = "crates/services/console/assets/**";

export default [
  js.configs.recommended,
  { files: [CONSOLE_PAGES, "tests/conformance/peers/console/**"], languageOptions: { globals: globals.browser } },
  { ignores: [CONSOLE_PAGES], languageOptions: { globals: globals.node } },
];
