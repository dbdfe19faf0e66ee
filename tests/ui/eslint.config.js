// The lints for the page and its tests. `npm run lint` runs them from the root of the repository.

import js from "@eslint/js";

/** These APIs parse text as HTML. They are forbidden, so that a name or value can never inject markup. */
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
      "no-nested-ternary": "error",
      "no-new-func": "error",
      "no-restricted-properties": ["error", ...MARKUP.map((property) => ({ property }))],
      "no-var": "error",
      "prefer-const": "error",
    },
  },
];
