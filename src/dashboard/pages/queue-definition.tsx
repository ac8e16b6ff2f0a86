/** What the workers of a queue have published, and what operators have overridden. */
import { pathOf, send } from "../api.ts";
import { Button, Facts, Panel, RelativeTime } from "../parts/basic.tsx";
import { openDialog } from "../parts/dialog.tsx";
import { usePath } from "../polling.ts";
import type { FieldValues } from "../pure/form.ts";
import { routeHref } from "../pure/route.ts";
import type { DefinitionJson } from "../pure/types.ts";
import { settingText, shownSettings } from "../queue-settings.tsx";

const everyMs = 10_000;

const stateTexts = {
  applying: "Being applied",
  applied: "In force",
  unserved: "In force, but its workers are gone",
} as const satisfies Record<DefinitionJson["state"], string>;

function declaredSettings(settings: FieldValues) {
  return Object.entries(settings).map(([name, value]) => {
    const field = shownSettings.find((one) => one.name === name);
    return [field?.label ?? name, field ? settingText(field, value) : String(value)] as const;
  });
}

/** @param version - changes with the queue's settings */
export function QueueDefinition(props: {
  readonly queue: string;
  readonly version: string;
  readonly onChange: () => void;
}) {
  const { queue, version, onChange } = props;
  const path = `definitions/${pathOf(queue)}`;
  const { data, error, reload } = usePath<DefinitionJson>(path, everyMs, version);
  if (data === null || error?.code === "not_found") return null;
  const { settings, limits, schedules, overrides, workerSeenAt } = data;
  const reset = () =>
    openDialog({
      title: `Reset the overrides of ${queue}?`,
      text: `These return to what the code declares: ${overrides.join(", ")}.`,
      action: "Reset",
      run: async () => {
        await send(`${path}/reset`, {});
        reload();
        onChange();
        return `${queue} follows its definition`;
      },
    });
  const side = overrides.length > 0 && (
    <Button variant="link" onClick={reset}>
      Reset overrides
    </Button>
  );
  const rules = limits.map(({ name, ...rule }) => {
    const values = Object.entries(rule).map((entry) => entry.join(" "));
    return [`Limit ${name}`, values.join(", ")] as const;
  });
  const links = schedules.map((name) => (
    <a key={name} href={routeHref(["schedules", name])}>
      {name}
    </a>
  ));
  return (
    <Panel title="Definition" side={side}>
      <Facts
        of={[
          ["State", stateTexts[data.state]],
          ["Version", data.version || "Declares nothing"],
          ["Worker last seen", workerSeenAt && <RelativeTime at={workerSeenAt} />],
          ["Overrides", overrides.join(", ") || "None"],
          ...declaredSettings(settings),
          ...rules,
          ["Schedules", links.length > 0 ? <span class="with-marks">{links}</span> : null],
        ]}
      />
    </Panel>
  );
}
