import { reject } from "./error";
import { TextBuilder, codeAt } from "./text";

export enum Kind {
  Null,
  Boolean,
  Number,
  String,
  Array,
  Object,
}

const HEX = "0123456789abcdef";
const KIND_NAMES = ["null", "a boolean", "a number", "a string", "an array", "an object"];

/**
 * A JSON value. Numbers keep their digits, and objects are written with their fields in order.
 *
 * An accessor rejects the merge if the value has another kind. Null, which also stands for a missing
 * field, reads as false, 0 or empty.
 */
export class Json {
  private items: Json[] | null = null;
  private fields: Map<string, Json> | null = null;

  /** `text` is the content of a string, or the spelling of another scalar. */
  constructor(readonly kind: Kind = Kind.Null, private text: string = "null") {}

  static boolean(value: bool): Json {
    return new Json(Kind.Boolean, value ? "true" : "false");
  }

  static integer(value: i64): Json {
    return new Json(Kind.Number, value.toString());
  }

  static float(value: f64): Json {
    if (!isFinite(value)) reject("JSON cannot hold the number " + value.toString());
    return new Json(Kind.Number, value.toString());
  }

  static string(value: string): Json {
    return new Json(Kind.String, value);
  }

  static array(items: Json[]): Json {
    const array = new Json(Kind.Array);
    array.items = items;
    return array;
  }

  static strings(items: string[]): Json {
    return Json.array(items.map<Json>((item: string) => Json.string(item)));
  }

  static object(): Json {
    const object = new Json(Kind.Object);
    object.fields = new Map<string, Json>();
    return object;
  }

  asBoolean(): bool {
    return this.is(Kind.Boolean) && this.text == "true";
  }

  /** Rejects a fraction, an exponent or more than 64 bits instead of rounding. */
  asInteger(): i64 {
    if (!this.is(Kind.Number)) return 0;
    const value = i64.parse(this.text, 10);
    if (value.toString() != this.text) reject("expected a 64-bit integer, found " + this.text);
    return value;
  }

  asFloat(): f64 {
    return this.is(Kind.Number) ? f64.parse(this.text) : 0;
  }

  asString(): string {
    return this.is(Kind.String) ? this.text : "";
  }

  asArray(): Json[] {
    return this.is(Kind.Array) ? this.items! : [];
  }

  asStrings(): string[] {
    return this.asArray().map<string>((item: Json) => {
      if (item.kind == Kind.Null) reject("expected a string, found null");
      return item.asString();
    });
  }

  /** The field names, sorted. */
  keys(): string[] {
    return this.is(Kind.Object) ? this.fields!.keys().sort() : [];
  }

  has(name: string): bool {
    return this.is(Kind.Object) && this.fields!.has(name);
  }

  get(name: string): Json {
    return this.has(name) ? this.fields!.get(name) : new Json();
  }

  set(name: string, value: Json): Json {
    if (this.kind == Kind.Object) this.fields!.set(name, value);
    else reject(`cannot set "${name}" on ${KIND_NAMES[this.kind]}`);
    return this;
  }

  /** Rejects the merge if the object has any other field. */
  only(names: string[]): Json {
    const keys = this.keys();
    for (let i = 0; i < keys.length; i++) {
      if (!names.includes(keys[i])) reject(`unknown field "${keys[i]}"`);
    }
    return this;
  }

  /** Compact JSON. Comparing it is a simple way to break a tie. */
  toString(): string {
    const out = new TextBuilder();
    this.write(out);
    return out.toString();
  }

  private write(out: TextBuilder): void {
    if (this.kind == Kind.String) {
      quote(this.text, out);
    } else if (this.kind == Kind.Array) {
      const items = this.items!;
      out.add("[");
      for (let i = 0; i < items.length; i++) {
        if (i > 0) out.add(",");
        items[i].write(out);
      }
      out.add("]");
    } else if (this.kind == Kind.Object) {
      const names = this.keys();
      out.add("{");
      for (let i = 0; i < names.length; i++) {
        if (i > 0) out.add(",");
        quote(names[i], out);
        out.add(":");
        this.fields!.get(names[i]).write(out);
      }
      out.add("}");
    } else {
      out.add(this.text);
    }
  }

  private is(kind: Kind): bool {
    if (this.kind != kind && this.kind != Kind.Null) {
      reject(`expected ${KIND_NAMES[kind]}, found ${KIND_NAMES[this.kind]}`);
    }
    return this.kind == kind;
  }
}

function quote(text: string, out: TextBuilder): void {
  out.add('"');
  let start = 0;
  for (let at = 0, length = text.length; at < length; at++) {
    const code = codeAt(text, at);
    const isQuoted = code == 0x22 || code == 0x5c;
    // UTF-8 cannot hold an unpaired surrogate.
    if (isQuoted || code < 0x20 || (code & 0xf800) == 0xd800) {
      if (text.codePointAt(at) > 0xffff) {
        at++;
      } else {
        out.addRange(text, start, at);
        out.add(isQuoted ? "\\" : "\\u");
        if (isQuoted) out.addCode(code);
        else for (let bit = 12; bit >= 0; bit -= 4) out.addCode(codeAt(HEX, (code >> bit) & 15));
        start = at + 1;
      }
    }
  }
  out.addRange(text, start, text.length);
  out.add('"');
}
