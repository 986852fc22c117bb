//! Simulated hosts on one Linux machine: their network, disks and resource limits.

pub(crate) mod cgroup;
pub(crate) mod disk;
pub(crate) mod net;
pub(crate) mod sys;
pub(crate) mod thread;
