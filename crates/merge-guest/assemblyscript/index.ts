// Meridian's guest library for merge functions.

export { reject } from "./error";
export { Json, Kind } from "./json";
export { log } from "./log";
