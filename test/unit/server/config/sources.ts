/** The sources of a configuration, in memory: flags, environment, files with modes. */
import {
  ConfigError,
  type ConfigFiles,
  type ParsedConfig,
  parseConfig,
} from "../../../../src/server/config/config.ts";

export interface TestSources {
  readonly argv?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** File contents by path. A "!" before the path makes the file world-readable. */
  readonly files?: Readonly<Record<string, string>>;
}

export function filesOf(files: Readonly<Record<string, string>>): ConfigFiles {
  const text = (path: string) => files[path] ?? files[`!${path}`];
  return {
    read: (path) => {
      const found = text(path);
      if (found === undefined) throw new Error(`${path}: no such file`);
      return found;
    },
    mode: (path) => (files[`!${path}`] === undefined ? 0o600 : 0o644),
    exists: (path) => text(path) !== undefined,
  };
}

export function parse(world: TestSources): ParsedConfig {
  const { argv = [], env = {}, files = {} } = world;
  return parseConfig({ argv, env, files: filesOf(files) });
}

/** The problems of an invalid configuration. */
export function problemsOf(world: TestSources): readonly string[] {
  try {
    parse(world);
  } catch (error) {
    if (error instanceof ConfigError) return error.problems;
    throw error;
  }
  throw new Error("the configuration was accepted");
}
