/** The queue module for elections. */

import { assert } from "../../../common/base/assert.ts";
import { ByteReader, DecodeError } from "../../../common/base/bytes.ts";
import { type QueueModule, recoverIfValid } from "../../../engine/queue/module.ts";
import { decodeChildId, splitChildKey } from "../../../engine/queue/named-objects.ts";
import { readU48 } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";
import {
  addNotification,
  notifyType,
  retryNotificationsType,
  settleNotificationType,
} from "./notifications.ts";
import {
  addElection,
  candidateBytes,
  candidateKey,
  type Election,
  electionPool,
  electionPrefixes,
  electionsOf,
  newElection,
  notificationKey,
  notificationPool,
  readCandidate,
  readElection,
  readNotification,
  setCandidate,
} from "./state.ts";
import {
  campaignType,
  deposeType,
  deposeUpTo,
  endTermsJob,
  endTermsType,
  resignType,
} from "./terms.ts";

/** Creates the election on demand, because candidate rows are loaded before election rows. */
function electionForRow(state: State, key: string): Election {
  return electionsOf(state).byKey.get(key) ?? addElection(state, key);
}

function candidateOf(key: string, row: Buffer) {
  const [election, id] = splitChildKey(key);
  return { election, candidate: readCandidate(decodeChildId(id), new ByteReader(row)) };
}

function notificationOf(key: string, row: Buffer) {
  const [election, number] = splitChildKey(key);
  if (number.length !== 6) throw new DecodeError("malformed notification key");
  return { election, notification: readNotification(readU48(number, 0), new ByteReader(row)) };
}

export const electionModule = {
  commands: [
    campaignType,
    resignType,
    deposeType,
    endTermsType,
    notifyType,
    settleNotificationType,
    retryNotificationsType,
  ],
  rows: [
    {
      prefix: electionPrefixes.candidate,
      memory: electionPool,
      load(state, key, row) {
        const { election, candidate } = candidateOf(key, row);
        setCandidate(state, electionForRow(state, election), candidate.id, candidate);
      },
      recover: recoverIfValid(candidateOf),
    },
    {
      prefix: electionPrefixes.election,
      memory: electionPool,
      load(state, key, row) {
        const election = electionForRow(state, key.slice(1));
        readElection(election, new ByteReader(row));
        state.memory.charge(electionPool, election.tenant, candidateBytes(election.holder));
      },
      recover: recoverIfValid((key, row) =>
        readElection(newElection(key.slice(1)), new ByteReader(row)),
      ),
    },
    {
      prefix: electionPrefixes.notification,
      storage: tenantInKey,
      memory: notificationPool,
      load(state, key, row) {
        const { election, notification } = notificationOf(key, row);
        addNotification(state, electionForRow(state, election), notification);
      },
      recover: recoverIfValid(notificationOf),
    },
  ],
  leaderJob: endTermsJob,
  historyLost: (state, at) => deposeUpTo(state, at, Number.POSITIVE_INFINITY),
  tokensOvertaken: deposeUpTo,
  check(state, rows) {
    const prefixes: readonly string[] = Object.values(electionPrefixes);
    const stored = new Set([...rows.keys()].filter((key) => prefixes.includes(key.charAt(0))));
    const { byKey } = electionsOf(state);
    const expected: string[] = [];
    for (const election of byKey.values()) {
      expected.push(electionPrefixes.election + election.key);
      for (const id of election.candidates.keys()) expected.push(candidateKey(election, id));
      for (const notification of election.notifications.values()) {
        expected.push(notificationKey(election, notification.number));
      }
    }
    for (const key of expected) assert(stored.has(key), "the rows of an election are stored", key);
    assert(
      expected.length === stored.size,
      "every row belongs to an election",
      expected.length,
      stored.size,
    );
  },
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    election: typeof electionModule;
  }
}
