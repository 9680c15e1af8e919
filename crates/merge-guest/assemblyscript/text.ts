// String operations for the JSON parser and writer, where the standard ones cost too much fuel.

/** The UTF-16 code unit at an index that the caller has checked. */
export function codeAt(text: string, index: i32): i32 {
  return load<u16>(changetype<usize>(text) + (index << 1));
}

/** Builds a string in one buffer. Nothing is freed, so concatenating would keep every partial copy. */
export class TextBuilder {
  private capacity: usize = 32;
  private buffer: usize = heap.alloc(32);
  private size: usize = 0;

  add(text: string): void {
    this.addRange(text, 0, text.length);
  }

  addRange(text: string, start: i32, end: i32): void {
    const bytes = (end - start) << 1;
    memory.copy(this.extend(bytes), changetype<usize>(text) + (start << 1), bytes);
  }

  addCode(code: i32): void {
    store<u16>(this.extend(2), code);
  }

  toString(): string {
    return String.UTF16.decodeUnsafe(this.buffer, this.size);
  }

  // Returns the address of the added bytes.
  private extend(bytes: usize): usize {
    const start = this.size;
    this.size = start + bytes;
    if (this.size > this.capacity) {
      this.capacity = max(this.size, this.capacity << 1);
      this.buffer = heap.realloc(this.buffer, this.capacity);
    }
    return this.buffer + start;
  }
}
