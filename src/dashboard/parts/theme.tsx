/** The color theme: light, dark, or the system's. */
import { signal } from "@preact/signals";
import { Monitor, Moon, Sun } from "lucide-preact";
import { IconButton } from "./basic.tsx";

const key = "quorumq-theme";
const modes = ["system", "light", "dark"] as const;
type Mode = (typeof modes)[number];

const icons = { system: Monitor, light: Sun, dark: Moon };
const wanted = signal<Mode>(modes.find((one) => one === localStorage.getItem(key)) ?? "system");
const system = matchMedia("(prefers-color-scheme: dark)");

/** The effective theme. Canvas drawings subscribe to it. */
export const theme = signal<"light" | "dark">("light");

function apply(): void {
  const isDark = wanted.value === "dark" || (wanted.value === "system" && system.matches);
  document.documentElement.dataset["theme"] = isDark ? "dark" : "light";
  theme.value = isDark ? "dark" : "light";
}

apply();
system.addEventListener("change", apply);

export function ThemeButton() {
  const mode = wanted.value;
  const next = modes[(modes.indexOf(mode) + 1) % modes.length] ?? "system";
  const choose = (): void => {
    wanted.value = next;
    localStorage.setItem(key, next);
    apply();
  };
  const title = `Theme: ${mode}`;
  const label = `${title}. Change to ${next}`;
  return <IconButton icon={icons[mode]} label={label} title={title} onClick={choose} />;
}
