//! The fuel that code costs.
//!
//! A region is a function, a loop iteration or an arm of an `if`. Entering it costs one unit, plus
//! one for each instruction outside its nested regions, executed or not. That is wasmi's rule.
//! What an engine would not charge by itself is added as `nop` instructions, which both engines
//! are configured to charge one unit for, and which generate no code.

use wasm_encoder::InstructionSink;
use wasmparser::{Operator, Result};

use super::rewrite::{self, Function};

/// The cost of an iteration that does too little to count to an end. Such a loop would otherwise
/// take many times longer to spend a merge's fuel than useful code does.
const IDLE_ITERATION_FUEL: usize = 16;

/// The cost of the cheapest counting loop. From here on, a loop costs what it did in every release.
const COUNTING_FUEL: usize = 6;

const LOCALS_PER_FUEL: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Region {
    /// The fuel by wasmi's rule.
    pub(super) base: usize,
    minimum: usize,
    /// The index of the region around it.
    parent: usize,
    /// The index of its first instruction.
    start: usize,
}

impl Region {
    pub(super) fn cost(self) -> usize {
        self.base.max(self.minimum)
    }
}

/// Starts each region with `extra(region)` units of `nop`, and removes the module's own.
pub(super) fn charge(wasm: &[u8], extra: fn(Region) -> usize) -> Result<Vec<u8>> {
    rewrite::functions(wasm, &|function, code| {
        let mut regions = regions(function).into_iter().peekable();
        for (index, (operator, bytes)) in function.instructions.iter().enumerate() {
            for _ in 0..regions.next_if(|region| region.start == index).map_or(0, extra) {
                InstructionSink::new(code).nop();
            }
            if !matches!(operator, Operator::Nop) {
                code.extend_from_slice(bytes);
            }
        }
    })
}

/// A function's regions, in the order in which they start.
fn regions(function: &Function<'_>) -> Vec<Region> {
    use Operator::{Block, Drop, Else, End, If, Loop, Nop, Return, Unreachable};

    let base = 1 + function.locals.div_ceil(LOCALS_PER_FUEL);
    let mut regions = vec![Region { base, minimum: 0, parent: 0, start: 0 }];
    // For each open block, the region around it, and its own region if it is a loop.
    let mut blocks: Vec<(usize, Option<usize>)> = Vec::new();
    let (mut current, mut back_edges) = (0, Vec::new());
    for (index, (operator, _)) in function.instructions.iter().enumerate() {
        let is_free = matches!(
            operator,
            Block { .. } | Loop { .. } | Else | End | Nop | Drop | Return | Unreachable
        );
        regions[current].base += usize::from(!is_free);
        for depth in branch_targets(operator) {
            if let Some(&(_, Some(header))) = blocks.iter().nth_back(depth as usize) {
                back_edges.push((current, header));
            }
        }
        match operator {
            Block { .. } | If { .. } => blocks.push((current, None)),
            Loop { .. } => blocks.push((current, Some(regions.len()))),
            Else => current = regions[current].parent,
            End => current = blocks.pop().unwrap_or_default().0,
            _ => {}
        }
        if matches!(operator, Loop { .. } | If { .. } | Else) {
            regions.push(Region { base: 1, minimum: 0, parent: current, start: index + 1 });
            current = regions.len() - 1;
        }
    }
    // The region that repeats a loop pays what the regions on the way to it have not.
    for (source, header) in back_edges {
        let (mut region, mut paid) = (source, 0);
        while region != header && paid < COUNTING_FUEL {
            region = regions[region].parent;
            paid += regions[region].base;
        }
        if paid + regions[source].base < COUNTING_FUEL {
            regions[source].minimum = regions[source].minimum.max(IDLE_ITERATION_FUEL - paid);
        }
    }
    regions
}

fn branch_targets(operator: &Operator<'_>) -> Vec<u32> {
    match operator {
        Operator::Br { relative_depth } | Operator::BrIf { relative_depth } => {
            vec![*relative_depth]
        }
        Operator::BrTable { targets } => {
            targets.targets().flatten().chain([targets.default()]).collect()
        }
        _ => Vec::new(),
    }
}
