/**
 * Passes the items of steps through a client's codec and middleware. It happens at the link, so that an
 * execution sees only plain values, and a sandbox needs no key.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { StepOp } from "../../../common/base/task/steps.ts";
import { withValue } from "../http/encode.ts";
import type { Extensions } from "../middleware.ts";
import { intercept, type OutgoingTask, sealed } from "../tasks/outgoing.ts";
import { decodeStored, encodeStored, isEnvelope, type ValueCodec } from "../values/codec.ts";
import { EncodedPayload } from "../values/encoding.ts";
import { valueKindOf } from "../values/records.ts";
import { fieldsOf, type StepResponse, type StoredStep } from "./link.ts";

type Send = (fields: string) => Promise<StepResponse>;

const resultKey = ',"result":';

/** Sends an item with its value encoded. @throws QuorumQError invalid_argument, or a hook's error */
export async function sendEncoded(
  extensions: Extensions,
  queue: string,
  { op, fields }: { readonly op: StepOp; readonly fields: string },
  send: Send,
): Promise<StepResponse> {
  if (op === "invoke") return sendChild(extensions, fields, send);
  const { codec } = extensions;
  if (codec !== undefined && op === "fail") return send(encodeFailure(codec, queue, fields));
  const at = op === "save" || op === "checkpoint" ? fields.indexOf(resultKey) : -1;
  if (codec === undefined || at < 0) return send(fields);
  // The result is the last member.
  const value = new EncodedPayload(fields.slice(at + resultKey.length), []);
  return send(fields.slice(0, at) + resultKey + encodeStored(codec, value, "step", queue).json);
}

/** The properties of an error often hold a request or a response. */
function encodeFailure(codec: ValueCodec, queue: string, fields: string): string {
  const { errorData, ...others } = JSON.parse(`{${fields.slice(1)}}`);
  if (errorData === undefined) return fields;
  const { json } = encodeStored(
    codec,
    new EncodedPayload(JSON.stringify(errorData), []),
    "step",
    queue,
  );
  const fits = json.length <= constants.stepErrorDataBytes;
  return fieldsOf(others) + (fits ? `,"errorData":${json}` : "");
}

function sendChild(extensions: Extensions, fields: string, send: Send): Promise<StepResponse> {
  const { task, ...others } = JSON.parse(`{${fields.slice(1)}}`) as { readonly task: OutgoingTask };
  const child = { ...task, payload: new EncodedPayload(JSON.stringify(task.payload), []) };
  return intercept(extensions, "child", [child], async ([own = child]) => {
    const { payload, ...options } = sealed(extensions, own);
    return send(`${fieldsOf(others)},"task":${withValue(options, "payload", payload)}`);
  });
}

/** Decodes the results in a response, in place. @throws QuorumQError internal */
export function decodeResponse(
  codec: ValueCodec | undefined,
  queue: string,
  response: StepResponse,
): StepResponse {
  if (response.step) decodeStep(codec, queue, response.step);
  if (response.steps) for (const step of response.steps) decodeStep(codec, queue, step);
  return response;
}

export function decodeStep(
  codec: ValueCodec | undefined,
  own: string,
  step: StoredStep,
): StoredStep {
  const { result: data, kind, errorData } = step;
  if (errorData !== undefined)
    Object.assign(step, {
      errorData: decodeStored(codec, { data: errorData }, { kind: "step", queue: own }).data,
    });
  if (data === undefined || kind === "batch" || (codec === undefined && !isEnvelope(data)))
    return step;
  const context = { kind: valueKindOf(kind), queue: kind === "child" ? undefined : own };
  return Object.assign(step, { result: decodeStored(codec, { data }, context).data });
}
