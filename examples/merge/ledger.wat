;; A ledger with one payment per line. Concurrent writes lose no payment.
;;
;; A value is a sorted list of unique lines, each ending in a newline:
;;
;;     2026-12-19 a41 +50
;;     2026-12-20 b07 -20
;;
;; Merging unites the lines. The reader sums them to get the balance: a stored balance
;; would be the last writer's, and the other payment would be gone.
(module
  (memory (export "memory") 1)
  (global $free (mut i32) (i32.const 1024))

  (func (export "meridian_abi") (result i32) (i32.const 1))

  ;; Every merge has an instance of its own, so nothing is ever given back.
  (func $alloc (export "alloc") (param $length i32) (result i32)
    (local $place i32) (local $missing i32)
    (local.set $place (global.get $free))
    (global.set $free (i32.add (local.get $place) (local.get $length)))
    (local.set $missing
      (i32.sub (global.get $free) (i32.mul (memory.size) (i32.const 65536))))
    (if (i32.gt_s (local.get $missing) (i32.const 0))
      (then (drop (memory.grow
        (i32.add (i32.div_u (local.get $missing) (i32.const 65536)) (i32.const 1))))))
    (local.get $place))

  ;; Two ledgers that the law checker begins with: their number, then length and text of each.
  (data (i32.const 16) "\02\00\00\00" "\0f\00\00\00" "a41 +50\0ab07 -5\0a" "\08\00\00\00" "b07 -20\0a")
  (func (export "samples") (result i64) (call $answer (i32.const 16) (i32.const 35)))

  (func $answer (param $place i32) (param $length i32) (result i64)
    (i64.or
      (i64.shl (i64.extend_i32_u (local.get $place)) (i64.const 32))
      (i64.extend_i32_u (local.get $length))))

  ;; Where the line ends that begins here: behind its line end, or at the end of all.
  (func $line_end (param $at i32) (param $end i32) (result i32)
    (loop $next
      (if (i32.lt_u (local.get $at) (local.get $end))
        (then
          (local.set $at (i32.add (local.get $at) (i32.const 1)))
          (br_if $next
            (i32.ne (i32.load8_u (i32.sub (local.get $at) (i32.const 1))) (i32.const 10))))))
    (local.get $at))

  ;; Less than 0, 0 or more: the order of two texts, byte by byte.
  (func $compare (param $a i32) (param $a_end i32) (param $b i32) (param $b_end i32) (result i32)
    (local $difference i32)
    (loop $next
      (if (i32.or
            (i32.eq (local.get $a) (local.get $a_end))
            (i32.eq (local.get $b) (local.get $b_end)))
        (then (return (i32.sub
          (i32.sub (local.get $a_end) (local.get $a))
          (i32.sub (local.get $b_end) (local.get $b))))))
      (local.set $difference
        (i32.sub (i32.load8_u (local.get $a)) (i32.load8_u (local.get $b))))
      (local.set $a (i32.add (local.get $a) (i32.const 1)))
      (local.set $b (i32.add (local.get $b) (i32.const 1)))
      (br_if $next (i32.eqz (local.get $difference))))
    (local.get $difference))

  ;; Whether these are lines in order, each once, and the last one has an end.
  (func $is_ledger (param $at i32) (param $end i32) (result i32)
    (local $line_end i32) (local $last i32) (local $last_end i32)
    (if (i32.eq (local.get $at) (local.get $end)) (then (return (i32.const 1))))
    (if (i32.ne (i32.load8_u (i32.sub (local.get $end) (i32.const 1))) (i32.const 10))
      (then (return (i32.const 0))))
    (loop $next
      (local.set $line_end (call $line_end (local.get $at) (local.get $end)))
      (if (i32.ge_s
            (call $compare
              (local.get $last) (local.get $last_end) (local.get $at) (local.get $line_end))
            (i32.const 0))
        (then (return (i32.const 0))))
      (local.set $last (local.get $at))
      (local.set $last_end (local.get $line_end))
      (local.set $at (local.get $line_end))
      (br_if $next (i32.lt_u (local.get $at) (local.get $end))))
    (i32.const 1))

  ;; Writes the lines of two ledgers in order, each once. Gives the end of what it wrote.
  (func $unite
    (param $a i32) (param $a_end i32) (param $b i32) (param $b_end i32) (param $to i32) (result i32)
    (local $a_line i32) (local $b_line i32) (local $order i32) (local $length i32)
    (loop $next
      (local.set $a_line (call $line_end (local.get $a) (local.get $a_end)))
      (local.set $b_line (call $line_end (local.get $b) (local.get $b_end)))
      (local.set $order
        (call $compare (local.get $a) (local.get $a_line) (local.get $b) (local.get $b_line)))
      ;; A ledger that is at its end has no line to offer.
      (if (i32.eq (local.get $a) (local.get $a_end)) (then (local.set $order (i32.const 1))))
      (if (i32.eq (local.get $b) (local.get $b_end)) (then (local.set $order (i32.const -1))))
      (if (i32.and
            (i32.eq (local.get $a) (local.get $a_end))
            (i32.eq (local.get $b) (local.get $b_end)))
        (then (return (local.get $to))))
      (if (i32.le_s (local.get $order) (i32.const 0))
        (then
          (local.set $length (i32.sub (local.get $a_line) (local.get $a)))
          (memory.copy (local.get $to) (local.get $a) (local.get $length))
          (local.set $a (local.get $a_line))
          (if (i32.eqz (local.get $order)) (then (local.set $b (local.get $b_line)))))
        (else
          (local.set $length (i32.sub (local.get $b_line) (local.get $b)))
          (memory.copy (local.get $to) (local.get $b) (local.get $length))
          (local.set $b (local.get $b_line))))
      (local.set $to (i32.add (local.get $to) (local.get $length)))
      (br $next))
    (unreachable))

  (func (export "merge") (param $at i32) (param $length i32) (result i64)
    (local $left i32) (local $value i32) (local $end i32)
    (local $merged i32) (local $merged_end i32) (local $to i32)
    (local.set $left (i32.load (local.get $at)))
    (local.set $end (i32.add (local.get $at) (i32.const 4)))
    (loop $next
      ;; The next sibling: its length, then its text.
      (local.set $value (i32.add (local.get $end) (i32.const 4)))
      (local.set $end (i32.add (local.get $value) (i32.load (local.get $end))))
      (if (i32.eqz (call $is_ledger (local.get $value) (local.get $end)))
        (then (return (i64.const -1))))
      (local.set $to (call $alloc (i32.add
        (i32.sub (local.get $merged_end) (local.get $merged))
        (i32.sub (local.get $end) (local.get $value)))))
      (local.set $merged_end (call $unite
        (local.get $merged) (local.get $merged_end)
        (local.get $value) (local.get $end) (local.get $to)))
      (local.set $merged (local.get $to))
      (local.set $left (i32.sub (local.get $left) (i32.const 1)))
      (br_if $next (local.get $left)))
    (call $answer (local.get $merged) (i32.sub (local.get $merged_end) (local.get $merged)))))
