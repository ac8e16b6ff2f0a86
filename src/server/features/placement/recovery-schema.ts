/** Schemas of the recovery of shards that have lost their majority. */
import Type, { Optional } from "typebox";
import { apiField, namedObject, plain, strictObject } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";

const { batch, boolean, count, list, oneOf, string, time } = apiField;

export const recoverShardsBody = strictObject({
  shards: Optional(
    batch(
      Type.Integer({ minimum: 0, maximum: constants.shards - 1 }),
      constants.shards,
      "Shards to recover; by default, all that have lost their majority",
    ),
  ),
  backup: Optional(
    plain(
      Type.String({
        pattern: "^(/|s3://)[^\\u0000]{1,1024}$",
        description:
          "Absolute path or S3 URL of a backup that the responding node can read; used where it is newer than every replica",
      }),
    ),
  ),
  allowEmpty: Optional(boolean("True if a shard of which no copy is left may continue empty")),
  acceptLoss: Optional(boolean("True to recover the shards; otherwise nothing changes")),
  minToken: Optional(
    plain(
      Type.String({
        pattern: "^[0-9]{1,16}$",
        description: "A fencing token that new ones must exceed; needed only after a wrong clock",
      }),
    ),
  ),
});

const recoveredShard = namedObject("RecoveredShard", {
  shard: count("Number of the shard"),
  state: oneOf(["planned", "recovering", "recovered"], "A recovered shard serves again"),
  source: oneOf(["replica", "backup", "empty"], "What the shard continues from"),
  node: string("ID of the node on which it continues"),
  lastIndex: count("Last log index of the source"),
  completeUntil: Optional(
    time("Writes acknowledged after this time may be lost; if absent, all of the shard's may be"),
  ),
  recoveredAt: Optional(time("When the loss was accepted")),
});

export const recoverySchema = namedObject("Recovery", {
  shards: list(recoveredShard, "The shards that this request recovers; no other loses anything"),
  earlier: list(recoveredShard, "The last recovery of each shard by an earlier request"),
  unreachable: list(Type.String(), "Nodes whose replicas were not considered"),
  paused: Optional(
    boolean(
      "True if moves are paused, so that a recovered shard keeps one voter until they resume",
    ),
  ),
});
