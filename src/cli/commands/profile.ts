/** `quorumq profile`: manages the profiles that ../profiles.ts stores. */
import { resolve } from "node:path";
import { usageError } from "../exit-codes.ts";
import { readToken } from "../inputs.ts";
import { type Profile, Profiles } from "../profiles.ts";
import type { Registry } from "../registry.ts";
import type { CliSession, GlobalFlags } from "../session.ts";

interface ProfileFlags extends GlobalFlags {
  readonly tokenStdin?: boolean;
}

export function registerProfiles({ program, act }: Registry): void {
  const profile = program
    .command("profile")
    .description("manage named sets of server addresses and credentials")
    .addHelpText("after", examples);
  const add = (usage: string, description: string, action: ProfileAction) =>
    profile
      .command(usage)
      .description(description)
      .action(
        act<ProfileFlags>(async (session, [name = ""], flags) => {
          await action(session, new Profiles(session.terminal.env), name, flags);
        }),
      );
  add("set <name>", "create or replace a profile from --url and a token", set).option(
    "--token-stdin",
    "read a token from standard input and store it in the profile",
  );
  add("use <name>", "make a profile the default", ({ output }, profiles, name) => {
    profiles.use(name);
    output.print({ current: name }, () => []);
  });
  add("get <name>", "print a profile, with its token masked", ({ output }, profiles, name) => {
    const shown = masked(profiles.read(name));
    output.print({ name, ...shown }, () => output.fields(Object.entries(shown)));
  });
  add("delete <name>", "delete a profile", ({ output }, profiles, name) => {
    profiles.remove(name);
    output.print({ removed: name }, () => []);
  });
  add("list", "print the names of all profiles", ({ output }, profiles) => {
    const current = profiles.current();
    const names = profiles.list();
    output.print({ profiles: names, current: current ?? null }, () =>
      names.map((each) => (each === current ? `${each} *` : each)),
    );
  });
}

const examples = `
Examples:
  quorumq profile set prod --url https://queue.example.com --token-file /run/secrets/queue-token
  quorumq profile use prod
  QUORUMQ_PROFILE=prod quorumq queue list`;

type ProfileAction = (
  session: CliSession,
  profiles: Profiles,
  name: string,
  flags: ProfileFlags,
) => unknown;

const set: ProfileAction = async (session, profiles, name, flags) => {
  profiles.write(name, await profileOf(session, flags));
  session.output.print({ profile: name }, () => []);
};

async function profileOf(session: CliSession, flags: ProfileFlags): Promise<Profile> {
  const { url, tokenFile, tokenStdin, tlsCa, tlsCert, tlsKey } = flags;
  if (tokenFile !== undefined && tokenStdin === true) {
    throw usageError("--token-stdin: cannot be used with --token-file");
  }
  if (tokenFile === "-")
    throw usageError("--token-file: must be a path; use --token-stdin to store the token itself");
  if ((url ?? tokenFile) === undefined && tokenStdin !== true) {
    throw usageError("profile: needs one of --url, --token-file, --token-stdin");
  }
  return {
    ...(url !== undefined && { url }),
    ...(tokenFile !== undefined && { tokenFile: resolve(tokenFile) }),
    ...(tlsCa !== undefined && { tlsCa: resolve(tlsCa) }),
    ...(tlsCert !== undefined && { tlsCert: resolve(tlsCert) }),
    ...(tlsKey !== undefined && { tlsKey: resolve(tlsKey) }),
    ...(tokenStdin === true && { token: await readToken(session.terminal, "-") }),
  };
}

function masked(profile: Profile): Profile {
  return profile.token === undefined ? profile : { ...profile, token: "***" };
}
