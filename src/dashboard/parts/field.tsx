/** The labeled inputs of dialogs. Each shows the error that concerns it. */
import { signal } from "@preact/signals";
import type { FieldTexts, FormField } from "../pure/form.ts";

/** The error that the open dialog shows at one of its fields. */
export const rejectedField = signal<{ readonly name: string; readonly text: string } | null>(null);

export function formTexts(form: FormData): FieldTexts {
  return Object.fromEntries([...form].map(([name, value]) => [name, String(value)]));
}

interface FieldProps {
  readonly field: FormField;
  /** The initial text. */
  readonly text?: string;
  /** Autocomplete suggestions. */
  readonly names?: readonly string[];
}

export function Field({ field, text = "", names }: FieldProps) {
  const { name, label, kind, hint, isWhole, isRequired } = field;
  const id = `field-${name}`;
  const error = rejectedField.value?.name === name ? rejectedField.value.text : null;
  const note = error ?? hint;
  const choices = kind === "boolean" ? ["true", "false"] : field.choices;
  const common = {
    id,
    name,
    required: isRequired,
    "aria-invalid": error !== null,
    "aria-describedby": note && `${id}-note`,
  };
  const typed = {
    ...common,
    defaultValue: text,
    placeholder: field.placeholder ?? (kind === "duration" ? "such as 30s or 5m" : undefined),
    spellcheck: false,
    autocomplete: "off",
  };
  return (
    <div class={isWhole ? "field whole" : "field"}>
      <label for={id}>{label}</label>
      {choices ? (
        <select {...common}>
          {["", ...choices].map((choice) => (
            <option key={choice} value={choice} selected={choice === text}>
              {choice.replaceAll("_", " ") || "default"}
            </option>
          ))}
        </select>
      ) : kind === "json" || kind === "times" ? (
        <textarea {...typed} rows={Math.min(12, Math.max(4, text.split("\n").length))} />
      ) : (
        <input {...typed} type="text" list={names && `${id}-names`} />
      )}
      {names && (
        <datalist id={`${id}-names`}>
          {names.map((one) => (
            <option key={one} value={one} />
          ))}
        </datalist>
      )}
      {note && (
        <small id={`${id}-note`} role={error === null ? undefined : "alert"}>
          {note}
        </small>
      )}
    </div>
  );
}

export function Fields(props: { readonly of: readonly FormField[]; readonly texts: FieldTexts }) {
  return (
    <div class="fields">
      {props.of.map((field) => (
        <Field key={field.name} field={field} text={props.texts[field.name]} />
      ))}
    </div>
  );
}
