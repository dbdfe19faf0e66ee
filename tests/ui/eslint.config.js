// Lints of the page and of its tests. ESLint runs in the root of the repository: `npm run lint`.

import js from "@eslint/js";

/** Ways to turn text into markup. The page has no use for them: names and values stay text. */
const MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "createContextualFragment", "setHTMLUnsafe"];

export default [
  js.configs.recommended,
  {
    rules: {
      // TypeScript knows the globals of the browser and of Node.js, and checks all names.
      "no-undef": "off",
      "eqeqeq": "error",
      "max-len": ["error", { code: 110 }],
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-restricted-properties": ["error", ...MARKUP.map((property) => ({ property }))],
      "no-var": "error",
      "prefer-const": "error",
    },
  },
];
