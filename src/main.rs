//! `queue`: parse, run, exit code.

use mimalloc::MiMalloc;

/// glibc's own was a sixth of the processor time under load.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> std::process::ExitCode {
    quorate_cli::cli::main()
}
