//! The commands that ask a server or examine this machine, each in its own file or folder.
//!
//! `skiff status`, `skiff kubectl`, the installer and the commands for snapshots and volumes have crates of their own.

pub mod access;
pub mod certificate;
pub mod check;
pub mod help;
pub mod kubeconfig;
pub mod member;
pub mod migrate;
pub mod secrets_encrypt;
pub mod token;
pub mod ui;
pub mod wait;
