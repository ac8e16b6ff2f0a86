/** The inputs that filter a list. Each shows and changes the parameter `name` of the route. */
import { Search } from "lucide-preact";
import { filterBy, route } from "../navigation.ts";
import { summary } from "../summary.ts";
import { stateWord } from "./basic.tsx";
import { Choice } from "./choice.tsx";

const valueOfFilter = (name: string): string => route.value.query[name] ?? "";

/** A search input. The "/" key focuses it. */
export function SearchField(props: {
  readonly label: string;
  readonly name: string;
  /** Autocomplete suggestions. */
  readonly names?: readonly string[];
}) {
  const { label, name, names } = props;
  const list = names && `${label.replace(/\W/gu, "")}-names`;
  return (
    <label class="search">
      <Search size={15} aria-hidden="true" />
      <input
        type="search"
        placeholder={label}
        aria-label={label}
        value={valueOfFilter(name)}
        list={list}
        spellcheck={false}
        autocomplete="off"
        onInput={(event) => filterBy({ [name]: event.currentTarget.value })}
      />
      {list && (
        <datalist id={list}>
          {names.slice(0, 200).map((one) => (
            <option key={one} value={one} />
          ))}
        </datalist>
      )}
    </label>
  );
}

export function QueueFilter() {
  const names = (summary.value?.list ?? []).map(({ queue }) => queue);
  return <SearchField label="Queue" name="queue" names={names} />;
}

/** A change of the state also clears `reason`, which only failed tasks have. */
export function StateFilter(props: {
  readonly states: readonly string[];
  readonly label?: string;
  readonly wordOf?: (state: string) => string | undefined;
}) {
  const { states, label = "State", wordOf = stateWord } = props;
  const options = ["", ...states].map((one) => [one, wordOf(one) || "All"] as const);
  const choose = (state: string) => filterBy({ state, reason: undefined });
  return (
    <Choice label={label} options={options} value={valueOfFilter("state")} onChange={choose} />
  );
}

/** @param options - the title of each value; that of "" comes first */
export function SelectFilter(props: {
  readonly label: string;
  readonly name: string;
  readonly options: Readonly<Record<string, string>>;
}) {
  const { label, name, options } = props;
  return (
    <select
      class="button choose"
      aria-label={label}
      value={valueOfFilter(name)}
      onChange={(event) => filterBy({ [name]: event.currentTarget.value })}
    >
      {Object.entries(options).map(([value, title]) => (
        <option key={value} value={value}>
          {title}
        </option>
      ))}
    </select>
  );
}
