import { defineConfig } from "eslint/config";
import tseslint from "typescript-eslint";

export default defineConfig(
  { ignores: ["dist/", "scripts/", "test/", "*.js", "src/api/types.gen.ts"] },
  tseslint.configs.recommendedTypeChecked,
  {
    languageOptions: { parserOptions: { projectService: true, tsconfigRootDir: import.meta.dirname } },
    rules: {
      "max-len": ["error", { code: 140 }],
      "@typescript-eslint/no-misused-promises": ["error", { checksVoidReturn: { attributes: false } }],
      // Payloads, errors and names come from users, so nothing may turn text into markup.
      "no-restricted-syntax": ["error", "JSXIdentifier[name='dangerouslySetInnerHTML']", "Identifier[name=/^(inner|outer)HTML$/]"],
    },
  },
);
