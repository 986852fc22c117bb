//! The memory limit of this process's cgroup, v1 or v2.

use std::path::{Component, Path};

use super::Disk;

/// Returns the lowest memory limit of this process's cgroup and its visible ancestors, in bytes.
pub(super) fn memory_limit() -> Option<u64> {
    lowest_limit(|path| Some(String::from_utf8_lossy(&Disk::real().read(path).ok()?).into_owned()))
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        let Some(group) = mount.own_group(&groups) else { continue };
        for folder in group.ancestors().map(|group| Path::new(mount.point).join(group)) {
            // Without a limit, v2 has "max" and v1 a number above any real memory size.
            let limit = |file: &&str| read(&folder.join(file))?.trim().parse::<u64>().ok();
            limits.extend(mount.limit_files().iter().filter_map(limit));
        }
    }
    limits.into_iter().min()
}

/// A mounted hierarchy that can have the memory controller.
struct Mount<'a> {
    /// The cgroup at the mount point. In a container without a cgroup namespace, it is the container's own.
    root: &'a str,
    point: &'a str,
    is_v2: bool,
}

impl<'a> Mount<'a> {
    /// Parses a line of `/proc/self/mountinfo`: `ID PARENT DEVICE ROOT POINT ... - TYPE SOURCE OPTIONS`.
    fn parse(line: &'a str) -> Option<Self> {
        let (place, file_system) = line.split_once(" - ")?;
        let (mut place, mut file_system) = (place.split(' ').skip(3), file_system.split(' '));
        let is_v2 = match file_system.next()? {
            "cgroup2" => true,
            "cgroup" if has_memory(file_system.nth(1)?) => false,
            _ => return None,
        };
        Some(Self { root: place.next()?, point: place.next()?, is_v2 })
    }

    /// Finds the process's cgroup, relative to the mount point, in the lines `ID:CONTROLLERS:PATH` of `/proc/self/cgroup`.
    fn own_group<'g>(&self, groups: &'g str) -> Option<&'g Path> {
        let path = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            (if self.is_v2 { controllers.is_empty() } else { has_memory(controllers) }).then_some(path)
        })?;
        // The kernel escapes backslashes, which systemd's unit names contain, only in mountinfo.
        let root = self.root.replace("\\040", " ").replace("\\134", "\\");
        let group = Path::new(path).strip_prefix(root).ok()?;
        group.components().all(|part| part != Component::ParentDir).then_some(group)
    }

    /// The kernel evicts the page cache at `memory.high` already.
    fn limit_files(&self) -> &'static [&'static str] {
        if self.is_v2 { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] }
    }
}

fn has_memory(controllers: &str) -> bool {
    controllers.split(',').any(|controller| controller == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 23 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let process = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        lowest_limit(|path| {
            let found = process.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            found.map(|(_, content)| format!("{content}\n"))
        })
    }

    #[test]
    fn the_lowest_limit_of_nested_v2_groups_applies() {
        let mut files = vec![("/cg/a/b/memory.max", "max"), ("/cg/other/memory.max", "1")];
        assert_eq!(limit("0::/a/b", V2, &files), None);
        files.push(("/cg/a/memory.max", "500"));
        assert_eq!(limit("0::/a/b", V2, &files), Some(500));
        files.push(("/cg/a/b/memory.high", "400"));
        assert_eq!(limit("0::/a/b", V2, &files), Some(400));
    }

    #[test]
    fn a_cgroup_namespace_has_its_limit_at_the_mount_point() {
        let files = [("/cg/memory.max", "700")];
        assert_eq!(limit("0::/", V2, &files), Some(700));
        assert_eq!(limit("0::/../outside", V2, &files), None);
    }

    #[test]
    fn v1_limits_are_found_on_a_hybrid_host_and_in_a_container() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/pods/a\\x2db/c\n0::/";
        let mounts = |root: &str| {
            format!(
                "37 36 0:33 / /v1/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                 40 36 0:36 {root} /v1/memory rw - cgroup cgroup rw,memory\n{V2}"
            )
        };
        let on_host = [
            ("/v1/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("/v1/memory/pods/memory.limit_in_bytes", "300"),
            ("/v1/memory/pods/a\\x2db/c/memory.limit_in_bytes", "900"),
        ];
        assert_eq!(limit(groups, &mounts("/"), &on_host), Some(300));
        let in_container = [("/v1/memory/memory.limit_in_bytes", "900")];
        assert_eq!(limit(groups, &mounts("/pods/a\\134x2db/c"), &in_container), Some(900));
        assert_eq!(limit(groups, &mounts("/elsewhere"), &in_container), None);
    }

    #[test]
    fn there_is_no_limit_without_cgroups() {
        assert_eq!(lowest_limit(|_| None), None);
        assert_eq!(limit("", "22 1 8:1 / / rw - ext4 /dev/sda1 rw", &[]), None);
    }
}
