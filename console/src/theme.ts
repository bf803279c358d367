// Light or dark: the system's choice until the user makes one. The only thing that the console stores.

import { byId } from "./dom.js";

export type Theme = "light" | "dark";

const STORAGE_KEY = "anchorhold-theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

/** Applies the theme, and calls `onChange` whenever it changes afterwards. */
export function followTheme(onChange: (theme: Theme) => void): Theme {
  let chosen = withStorage((storage) => storage.getItem(STORAGE_KEY));
  const apply = (): Theme => {
    const theme = (chosen ? chosen === "dark" : systemIsDark.matches) ? "dark" : "light";
    document.documentElement.dataset.theme = theme;
    byId("theme").setAttribute("aria-pressed", String(theme === "dark"));
    return theme;
  };
  systemIsDark.addEventListener("change", () => onChange(apply()));
  byId("theme").addEventListener("click", () => {
    const next = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
    chosen = next;
    withStorage((storage) => storage.setItem(STORAGE_KEY, next));
    onChange(apply());
  });
  return apply();
}

/** A browser that blocks storage throws. The choice then lasts until the page is closed. */
function withStorage<T>(use: (storage: Storage) => T): T | undefined {
  try {
    return use(localStorage);
  } catch {
    return undefined;
  }
}
