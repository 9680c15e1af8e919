;; WRONG on purpose: the newest value wins, but equal timestamps have no tie-break.
;;
;; `meridian merge test examples/merge/newest-wrong.wat` shows two values for which replicas would
;; never converge. newest.wat is the corrected version.
(module
  (memory (export "memory") 1)
  (global $free (mut i32) (i32.const 1024))

  (func (export "meridian_abi") (result i32) (i32.const 1))

  ;; Allocates the input buffer. Each merge gets a fresh instance, so nothing is freed.
  (func (export "alloc") (param $length i32) (result i32)
    (local $place i32) (local $missing i32)
    (local.set $place (global.get $free))
    (global.set $free (i32.add (local.get $place) (local.get $length)))
    (local.set $missing
      (i32.sub (global.get $free) (i32.mul (memory.size) (i32.const 65536))))
    (if (i32.gt_s (local.get $missing) (i32.const 0))
      (then (drop (memory.grow
        (i32.add (i32.div_u (local.get $missing) (i32.const 65536)) (i32.const 1))))))
    (local.get $place))

  ;; Samples for the law checker: a count, then each value's length and bytes.
  (data (i32.const 16) "\02\00\00\00" "\06\00\00\00" "7 Oslo" "\08\00\00\00" "12 Paris")
  (func (export "samples") (result i64) (call $answer (i32.const 16) (i32.const 26)))

  (func $answer (param $place i32) (param $length i32) (result i64)
    (i64.or
      (i64.shl (i64.extend_i32_u (local.get $place)) (i64.const 32))
      (i64.extend_i32_u (local.get $length))))

  ;; The number before the first space; -1 where there is none, or more than 18 digits.
  (func $time (param $at i32) (param $length i32) (result i64)
    (local $start i32) (local $end i32) (local $digit i32) (local $time i64)
    (local.set $start (local.get $at))
    (local.set $end (i32.add (local.get $at) (local.get $length)))
    (if (i32.gt_u (local.get $length) (i32.const 18))
      (then (local.set $end (i32.add (local.get $at) (i32.const 19)))))
    (loop $next
      (if (i32.ge_u (local.get $at) (local.get $end)) (then (return (i64.const -1))))
      (local.set $digit (i32.sub (i32.load8_u (local.get $at)) (i32.const 48)))
      (if (i32.lt_u (local.get $digit) (i32.const 10))
        (then
          (local.set $time (i64.add
            (i64.mul (local.get $time) (i64.const 10))
            (i64.extend_i32_u (local.get $digit))))
          (local.set $at (i32.add (local.get $at) (i32.const 1)))
          (br $next))))
    ;; A space is 16 below the digit 0.
    (select (local.get $time) (i64.const -1) (i32.and
      (i32.eq (local.get $digit) (i32.const -16))
      (i32.gt_u (local.get $at) (local.get $start)))))

  (func (export "merge") (param $at i32) (param $length i32) (result i64)
    (local $left i32) (local $value i32) (local $end i32) (local $time i64)
    (local $best i32) (local $best_end i32) (local $best_time i64)
    (local.set $best_time (i64.const -1))
    (local.set $left (i32.load (local.get $at)))
    (local.set $end (i32.add (local.get $at) (i32.const 4)))
    (loop $next
      ;; The next sibling: its length, then its text.
      (local.set $value (i32.add (local.get $end) (i32.const 4)))
      (local.set $end (i32.add (local.get $value) (i32.load (local.get $end))))
      (local.set $time
        (call $time (local.get $value) (i32.sub (local.get $end) (local.get $value))))
      (if (i64.lt_s (local.get $time) (i64.const 0)) (then (return (i64.const -1))))
      (if (i64.gt_s (local.get $time) (local.get $best_time))
        (then
          (local.set $best (local.get $value))
          (local.set $best_end (local.get $end))
          (local.set $best_time (local.get $time))))
      (local.set $left (i32.sub (local.get $left) (i32.const 1)))
      (br_if $next (local.get $left)))
    (call $answer (local.get $best) (i32.sub (local.get $best_end) (local.get $best)))))
