//! Flags of `skiff check`.

use std::ffi::OsString;

#[derive(Debug, clap::Args)]
pub struct CheckFlags {
    /// Print only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
    /// Only warn if the server to join cannot be reached, because it may start later
    #[arg(long, env = "SKIFF_CHECK_ALLOW_UNREACHABLE")]
    pub allow_unreachable: bool,
    /// `server` or `agent`, with the flags that it will run with
    #[arg(value_name = "COMMAND", trailing_var_arg = true, default_value = "server")]
    pub command: Vec<OsString>,
}
