export { default as root } from "otlp-protos/build/src/generated/root.js";
