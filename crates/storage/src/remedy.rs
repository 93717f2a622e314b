//! What an operator can do about damaged files; the end of a [`crate::Fault`]'s text.
//!
//! A member also goes by them when it repairs itself. None of them advises to put back a copy of the data directory: a member that has forgotten its
//! votes and acknowledgments can make its cluster lose writes.

/// For a log that cannot be used. The database may be intact.
pub const LOG: &str = "remove this member from the cluster and add it again with an empty data directory; if no \
                       other member has the data, make a new cluster of its database with `quorate utl snapshot \
                       restore member/snap/db --skip-hash-check`";

/// For a log that has lost entries at its end.
pub const LOG_END: &str = "remove this member from the cluster and add it again with an empty data directory; if no \
                           other member has the data, start once with --force-new-cluster to go on with what is left";

/// For the data of a member without its log.
pub const NO_LOG: &str = "if the log has its own directory, mount it and name it with --wal-dir; if it is lost, remove \
                          this member from the cluster and add it again with an empty data directory, or make a new \
                          cluster of its database with `quorate utl snapshot restore member/snap/db --skip-hash-check`";

/// For a database that cannot be used.
pub const DATABASE: &str = "remove this member from the cluster and add it again with an empty data directory; if \
                            no other member has the data, restore a backup with `quorate utl snapshot restore`";

/// For a database and a log of which one is from before a restore. Nothing tells which, so no member repairs that by itself.
pub const HISTORY: &str = "remove this member from the cluster and add it again with an empty data directory; if \
                           no other member has the data, restore a backup of the history that you want to continue";

/// For data that is intact, but not that of the majority. Either side may be the right one, so no member repairs that by itself.
pub const DIFFERENT: &str = "nothing was deleted. To continue with the data of the others, move this member's data directory \
                             aside, remove the member from the cluster and add it again. To continue with this member's \
                             data, stop the others, and start it once with --force-new-cluster";

/// For a log that has left its place under a running member. The next start checks what is there now.
pub const MOVED: &str = "the member acknowledges nothing more, because a restart would not find it; put the files back, \
                         or start the member on the new ones";

/// For a file that may be a backup or the database of a member.
pub const FILE: &str = "use another backup; if this is the database of a member, remove the member from the cluster \
                        and add it again with an empty data directory";
