export { Application } from "typedoc";
