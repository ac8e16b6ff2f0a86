/** A row of radio buttons. */

/** @param options - pairs of a value and its label; a value that is a state has its color */
export function Choice(props: {
  readonly label: string;
  readonly options: readonly (readonly [string, string])[];
  readonly value: string;
  readonly onChange: (value: string) => void;
}) {
  const { label, options, value, onChange } = props;
  return (
    <fieldset class="choice">
      <legend class="hidden">{label}</legend>
      {options.map(([one, text]) => (
        <label key={one}>
          <input type="radio" name={label} checked={one === value} onChange={() => onChange(one)} />
          <span data-state={one || undefined}>{text}</span>
        </label>
      ))}
    </fieldset>
  );
}
