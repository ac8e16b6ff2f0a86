/**
 * Draws random steps. Each sequence uses a random subset of the features, on few queues and keys,
 * so that the chosen features meet often. The generator looks at the model only to pick tasks for
 * which a request is likely to do something.
 */
import { Stream } from "../sim/random.ts";
import type { Model } from "./model/model.ts";
import type { Task, TaskFields } from "./model/task.ts";
import type { Step } from "./steps.ts";
import { topics } from "./topics.ts";

/** Returns null if the step makes no sense now. */
type Draw = (generator: Generator) => Step | null;

/** What the generator knows about one feature. */
export interface Topic {
  /** The probability that a sequence uses the feature. */
  readonly share: number;
  /** Names the random stream that decides this, so that the other seeds keep their sequences. */
  readonly stream?: string;
  /** Steps, each with its relative frequency. */
  readonly steps?: readonly (readonly [weight: number, draw: Draw])[];
  /** The steps with which a sequence begins. */
  readonly setup?: readonly Draw[];
  /** Returns the feature's fields of a new task. */
  taskFields?(generator: Generator): object;
  /** Returns the feature's settings of a queue. Those that it leaves out are `undefined`. */
  settings?(generator: Generator, queue: string): object;
}

/** Above this number of tasks, new ones become rare. Every comparison reads all tasks. */
const crowdedTasks = 14;

export class Generator {
  readonly model: Model;
  readonly random: Stream;
  readonly queues: readonly string[];
  private readonly topics: readonly Topic[];
  private readonly steps: NonNullable<Topic["steps"]>;
  private readonly planned: Draw[];
  private names = 0;

  constructor(seed: number, model: Model) {
    const random = new Stream(seed, "steps");
    this.model = model;
    this.random = random;
    this.queues = ["a", "b", "c"].slice(0, random.pick([1, 2, 2, 3]));
    this.topics = Object.values(topics).filter(({ share, stream }) => {
      return (stream ? new Stream(seed, stream) : random).chance(share);
    });
    this.steps = this.topics
      .flatMap(({ steps = [] }) => steps)
      .map(([weight, draw]) => [weight * random.pick([0.3, 1, 1, 2]), draw]);
    this.planned = [
      ...this.topics.flatMap(({ setup = [] }) => setup),
      ...this.queues.map((queue) => () => this.putSettings(queue, this.topics)),
    ];
  }

  next(): Step {
    const total = this.steps.reduce((sum, [weight]) => sum + weight, 0);
    for (;;) {
      let left = this.random.unit() * total;
      const pick = () =>
        this.steps.find(([weight]) => {
          left -= weight;
          return left < 0;
        })?.[1];
      const step = (this.planned.shift() ?? pick())?.(this);
      // The round trip removes the fields that are undefined.
      if (step) return JSON.parse(JSON.stringify(step));
    }
  }

  /** Makes `draws` the next steps. */
  plan(...draws: Draw[]): void {
    this.planned.push(...draws);
  }

  pick<T>(...values: T[]): T {
    return this.random.pick(values);
  }

  /** Returns one of the values with the given probability, and otherwise `undefined`. */
  maybe<T>(probability: number, ...values: T[]): T | undefined {
    return this.random.chance(probability) ? this.random.pick(values) : undefined;
  }

  /** Returns from `min` to `max` results of `draw`. */
  several<T>(min: number, max: number, draw: (index: number) => T): T[] {
    return Array.from({ length: this.random.between(min, max) }, (_, i) => draw(i));
  }

  /** Returns whether the sequence uses a feature. */
  uses(topic: Topic): boolean {
    return this.topics.includes(topic);
  }

  queue(): string {
    return this.random.pick(this.queues);
  }

  /** Returns a name that the sequence has not used. */
  name(prefix: string): string {
    return `${prefix}${++this.names}`;
  }

  /** Returns a task that fits, or now and then any task, even a deleted one. */
  task(fits: (task: Task) => boolean): Task | undefined {
    const { model, random } = this;
    return random.pick(random.chance(0.04) ? [...model.named.values()] : model.tasks.filter(fits));
  }

  /** Whether the next step may create tasks. */
  get hasRoom(): boolean {
    return this.model.tasks.length < crowdedTasks || this.random.chance(0.15);
  }

  /** Returns the fields of a new task. Its payload is also its name. */
  taskFields(): TaskFields {
    const fields = this.topics.map((topic) => topic.taskFields?.(this));
    return Object.assign({ queue: this.queue(), payload: this.name("t") }, ...fields);
  }

  /** Draws the settings of some features again, and keeps the others. */
  putSettings(
    queue: string,
    changed: readonly Topic[] = this.topics.filter(() => this.random.chance(0.3)),
  ): Step {
    const settings = changed.map((topic) => topic.settings?.(this, queue));
    const body = Object.assign({}, this.model.settings(queue), ...settings);
    return { kind: "request", route: "PUT /queues/:queue", params: { queue }, body };
  }
}
