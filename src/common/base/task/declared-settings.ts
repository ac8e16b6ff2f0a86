/**
 * The settings that a queue's definition declares (server/features/definitions). They are stored with the
 * settings in effect. One that differs is an operator's *override*, and one that is omitted follows the
 * definition.
 */
import type { QueueSettings } from "./queue-settings.ts";

export interface Declaration {
  readonly version: string;
  readonly settings: QueueSettings;
}

export interface DeclaredSettings extends QueueSettings {
  /** A `Declaration` as JSON. In new settings, "" removes it, and without the field it stays. */
  readonly declared?: string;
}

export const encodeDeclaration = (declaration: Declaration) => JSON.stringify(declaration);

export function declarationOf(settings: DeclaredSettings | null | undefined): Declaration | null {
  return settings?.declared ? JSON.parse(settings.declared) : null;
}

/** Returns the settings that replace `current`, or null if there are none. */
export function withDeclared(
  next: DeclaredSettings | null,
  current: DeclaredSettings | null | undefined,
): DeclaredSettings | null {
  const { declared = current?.declared, ...own } = next ?? {};
  if (declared) return { ...declarationOf({ declared })?.settings, ...own, declared };
  return Object.keys(own).length === 0 ? null : own;
}

/** Returns the names of the declared settings that have another value. */
export function overriddenSettings(settings: DeclaredSettings): string[] {
  const declared = Object.entries(declarationOf(settings)?.settings ?? {});
  const differs = ([name, value]: [string, unknown]) =>
    JSON.stringify(Reflect.get(settings, name)) !== JSON.stringify(value);
  return declared.filter(differs).map(([name]) => name);
}
