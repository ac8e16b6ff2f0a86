/** Up to a million invalid frames. The seed is fixed; SEED=n chooses another one. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants, MiB } from "../../../../src/common/base/constants/index.ts";
import { FrameDecoder } from "../../../../src/engine/transport/frame.ts";
import { frameBodyBytesMax, nodeGroup } from "../../../../src/engine/transport/transport.ts";
import { iterations, timeLimit } from "../../../prerequisites.ts";
import { Stream } from "../../../sim/random.ts";
import { encodeFrame } from "./raw-node.ts";

const framesCount = iterations(1_000_000);
const framesPerLook = 100;
const seed = Number(process.env["SEED"] ?? 7);

/** Damages a frame in one of several ways, or sometimes not at all. */
function mutate(frame: Buffer, random: Stream): Buffer {
  const at = random.between(0, frame.length - 1);
  switch (random.between(0, 7)) {
    case 0:
      frame[at] = (frame[at] as number) ^ (1 << random.between(0, 7));
      return frame;
    case 1:
      return frame.subarray(0, at);
    case 2:
      random.source.fill(frame);
      return frame;
    case 3:
      frame.writeUInt32BE(random.between(0, 0xffff_ffff), 0);
      return frame;
    case 4:
      frame.writeUInt32BE(random.between(0, 2 * constants.frameBytes), 4);
      return frame;
    case 5:
      frame.writeUInt32BE(random.between(0, frame.length), 4);
      return frame;
    case 6:
      random.source.fill(frame.subarray(at, at + 4));
      return frame;
    default:
      return frame;
  }
}

test(`5.3-11 random and mutated frames do no harm (seed ${seed})`, () => {
  const random = new Stream(seed, "frames");
  const models = Array.from({ length: 64 }, (_, i) => {
    const body = Buffer.alloc(i % 8 === 0 ? i * 40 : i % 50);
    random.source.fill(body);
    return encodeFrame(i % 3 === 0 ? nodeGroup : i, i * 3, body);
  });
  let taken = 0;
  let faults = 0;
  const sink = (group: number, _type: number, body: Buffer) => {
    assert.ok((group <= 255 || group === nodeGroup) && body.length <= frameBodyBytesMax);
    taken++;
    return true;
  };
  let decoder = new FrameDecoder(frameBodyBytesMax, sink);
  let longestUs = 0;
  let rssBefore = 0;
  let cpu = process.cpuUsage();
  for (let i = 0; i < framesCount; i++) {
    if (i === framesCount / 4) rssBefore = process.memoryUsage().rss;
    const bytes = mutate(Buffer.from(random.pick(models)), random);
    const cut = random.between(0, bytes.length);
    const fault = decoder.push(bytes.subarray(0, cut)) ?? decoder.push(bytes.subarray(cut));
    // a decoder that waits for a long body consumes the next frames, so it is replaced at times
    if (fault !== null) faults++;
    if (fault !== null || random.chance(0.3)) decoder = new FrameDecoder(frameBodyBytesMax, sink);
    if (i % framesPerLook > 0) continue;
    // CPU time, because on a busy machine the clock advances while this process waits
    const { user, system } = process.cpuUsage(cpu);
    longestUs = Math.max(longestUs, user + system);
    cpu = process.cpuUsage();
  }
  const grown = process.memoryUsage().rss - rssBefore;
  assert.ok(longestUs < 1000 * timeLimit(100), `${longestUs} µs for ${framesPerLook} frames`);
  assert.ok(grown < 64 * MiB, `${grown} more bytes of memory than after a quarter of the run`);
  assert.ok(taken > framesCount / 50 && faults > framesCount / 4, `${taken} taken, ${faults} not`);
});
