//! Every RPC that is served: its path, its kind, its name in metrics, and what it needs of its caller.

/// How a method's messages flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// One request, one response.
    Unary,
    /// One request, many responses.
    ServerStream,
    /// Many of both.
    BidiStream,
}

impl Kind {
    /// The value of the `grpc_type` metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// What a method needs while authentication is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Nothing. A token is not looked at.
    Nothing,
    /// A user, with whatever rights.
    User,
    /// A user with the role `root`.
    Administrator,
    /// That depends on the request: the service checks it, or the machine when the request is applied.
    Rights,
}

/// Why a path names no method, with grpc-go's texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnknownPath {
    /// Not of the form `/service/method`.
    Malformed(String),
    /// No such service.
    Service(String),
    /// The service has no such method.
    Method {
        /// The service.
        service: &'static str,
        /// The name in the path.
        method: String,
    },
}

impl std::fmt::Display for UnknownPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Malformed(path) => write!(f, "malformed method name: {path:?}"),
            Self::Service(service) => write!(f, "unknown service {service}"),
            Self::Method { service, method } => {
                write!(f, "unknown method {method} for service {service}")
            }
        }
    }
}

macro_rules! methods {
    ($($service:literal { $($name:ident = $method:literal $kind:ident $needs:ident,)+ })+) => {
        /// A served RPC.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Method {
            $($(
                #[doc = concat!("`/", $service, "/", $method, "`")]
                $name,
            )+)+
        }

        impl Method {
            /// All methods, by service.
            pub const ALL: &'static [Self] = &[$($(Self::$name,)+)+];

            /// Finds the method that an HTTP/2 `:path` names.
            pub fn from_path(path: &str) -> Result<Self, UnknownPath> {
                match path {
                    $($(concat!("/", $service, "/", $method) => Ok(Self::$name),)+)+
                    _ => Err(Self::explain_unknown(path)),
                }
            }

            /// The full path.
            pub const fn path(self) -> &'static str {
                match self { $($(Self::$name => concat!("/", $service, "/", $method),)+)+ }
            }

            /// The service with its package.
            pub const fn service(self) -> &'static str {
                match self { $($(Self::$name => $service,)+)+ }
            }

            /// The method within its service.
            pub const fn name(self) -> &'static str {
                match self { $($(Self::$name => $method,)+)+ }
            }

            /// How its messages flow.
            pub const fn kind(self) -> Kind {
                match self { $($(Self::$name => Kind::$kind,)+)+ }
            }

            /// What it needs while authentication is enabled. Like etcd 3.7, so a method that only administrators may call has no
            /// check of its own while it is applied, except for changes of users and roles, which are checked only then.
            pub const fn needs(self) -> Needs {
                match self { $($(Self::$name => Needs::$needs,)+)+ }
            }
        }

        const SERVICES: &[&str] = &[$($service),+];
    };
}

methods! {
    "etcdserverpb.KV" {
        Range = "Range" Unary Rights,
        RangeStream = "RangeStream" ServerStream Rights,
        Put = "Put" Unary Rights,
        DeleteRange = "DeleteRange" Unary Rights,
        Txn = "Txn" Unary Rights,
        Compact = "Compact" Unary Administrator,
    }
    "etcdserverpb.Watch" {
        Watch = "Watch" BidiStream Rights,
    }
    "etcdserverpb.Lease" {
        LeaseGrant = "LeaseGrant" Unary User,
        LeaseRevoke = "LeaseRevoke" Unary User,
        LeaseKeepAlive = "LeaseKeepAlive" BidiStream Rights,
        LeaseTimeToLive = "LeaseTimeToLive" Unary User,
        LeaseLeases = "LeaseLeases" Unary Rights,
    }
    "etcdserverpb.Cluster" {
        MemberAdd = "MemberAdd" Unary Administrator,
        MemberRemove = "MemberRemove" Unary Administrator,
        MemberUpdate = "MemberUpdate" Unary Administrator,
        MemberList = "MemberList" Unary User,
        MemberPromote = "MemberPromote" Unary Administrator,
    }
    "etcdserverpb.Maintenance" {
        Alarm = "Alarm" Unary Rights,
        StatusOf = "Status" Unary User,
        Defragment = "Defragment" Unary Administrator,
        Hash = "Hash" Unary Administrator,
        HashKv = "HashKV" Unary Administrator,
        Snapshot = "Snapshot" ServerStream Administrator,
        MoveLeader = "MoveLeader" Unary Administrator,
        Downgrade = "Downgrade" Unary Administrator,
    }
    "etcdserverpb.Auth" {
        AuthEnable = "AuthEnable" Unary Rights,
        AuthDisable = "AuthDisable" Unary Rights,
        AuthStatus = "AuthStatus" Unary Rights,
        Authenticate = "Authenticate" Unary Nothing,
        UserAdd = "UserAdd" Unary Rights,
        UserGet = "UserGet" Unary Rights,
        UserList = "UserList" Unary Rights,
        UserDelete = "UserDelete" Unary Rights,
        UserChangePassword = "UserChangePassword" Unary Rights,
        UserGrantRole = "UserGrantRole" Unary Rights,
        UserRevokeRole = "UserRevokeRole" Unary Rights,
        RoleAdd = "RoleAdd" Unary Rights,
        RoleGet = "RoleGet" Unary Rights,
        RoleList = "RoleList" Unary Rights,
        RoleDelete = "RoleDelete" Unary Rights,
        RoleGrantPermission = "RoleGrantPermission" Unary Rights,
        RoleRevokePermission = "RoleRevokePermission" Unary Rights,
    }
    "v3lockpb.Lock" {
        Lock = "Lock" Unary Rights,
        Unlock = "Unlock" Unary Rights,
    }
    "v3electionpb.Election" {
        Campaign = "Campaign" Unary Rights,
        Proclaim = "Proclaim" Unary Rights,
        Leader = "Leader" Unary Rights,
        Observe = "Observe" ServerStream Rights,
        Resign = "Resign" Unary Rights,
    }
    "grpc.health.v1.Health" {
        HealthCheck = "Check" Unary Nothing,
        HealthWatch = "Watch" ServerStream Nothing,
        HealthList = "List" Unary Nothing,
    }
    "quoratepb.Inspect" {
        InspectUsage = "Usage" ServerStream User,
        InspectLoad = "Load" Unary Administrator,
        InspectRequests = "Requests" Unary Administrator,
        InspectWatchers = "Watchers" Unary Administrator,
        InspectTimes = "Times" Unary Administrator,
        InspectInfo = "Info" Unary Administrator,
        InspectPrefixes = "Prefixes" Unary Administrator,
    }
    "quoratepb.Leases" {
        LeaseRevokeEmpty = "RevokeEmpty" Unary Administrator,
    }
    "quoratepb.Members" {
        MemberAddPromoting = "AddPromoting" Unary Administrator,
        MemberReplace = "Replace" Unary Administrator,
    }
    "quoratepb.Standby" {
        StandbyStatus = "Status" Unary Nothing,
        StandbyDetach = "Detach" Unary Nothing,
        StandbyPromote = "Promote" Unary Nothing,
        StandbyCancel = "Cancel" Unary Nothing,
    }
}

impl Method {
    /// Returns whether it reads or changes users and roles, or turns authentication on or off.
    pub fn is_about_users(self) -> bool {
        self.service() == Self::Authenticate.service()
            && !matches!(self, Self::Authenticate | Self::AuthStatus)
    }

    /// Returns whether it belongs to the service Inspect, which etcd lacks.
    pub const fn is_inspection(self) -> bool {
        matches!(
            self,
            Self::InspectUsage
                | Self::InspectLoad
                | Self::InspectRequests
                | Self::InspectWatchers
                | Self::InspectTimes
                | Self::InspectInfo
                | Self::InspectPrefixes
        )
    }

    /// Returns whether it belongs to the service Standby, which checks its callers itself.
    pub fn is_standby(self) -> bool {
        self.service() == Self::StandbyStatus.service()
    }

    /// Returns whether a member answers it while it serves no clients.
    pub fn is_diagnosis(self) -> bool {
        self.is_standby()
            || matches!(
                self,
                Self::StatusOf
                    | Self::MemberList
                    | Self::InspectInfo
                    | Self::HealthCheck
                    | Self::HealthList
            )
    }

    /// Returns whether its duration is up to clients, and no sign of work.
    pub const fn waits_for_clients(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign | Self::Observe | Self::HealthWatch)
    }

    /// Returns whether it may change something through the log.
    pub const fn may_write(self) -> bool {
        self.changes_cluster()
            || matches!(
                self,
                Self::Put
                    | Self::DeleteRange
                    | Self::Txn
                    | Self::LeaseGrant
                    | Self::LeaseRevoke
                    | Self::LeaseRevokeEmpty
                    | Self::Lock
                    | Self::Unlock
                    | Self::Campaign
                    | Self::Proclaim
                    | Self::Resign
            )
    }

    /// Returns whether it may change members, users, alarms, the history or the cluster's version.
    pub const fn changes_cluster(self) -> bool {
        matches!(
            self,
            Self::Compact
                | Self::MemberAdd
                | Self::MemberRemove
                | Self::MemberUpdate
                | Self::MemberPromote
                | Self::MemberAddPromoting
                | Self::MemberReplace
                | Self::Alarm
                | Self::Downgrade
                | Self::AuthEnable
                | Self::AuthDisable
                | Self::UserAdd
                | Self::UserDelete
                | Self::UserChangePassword
                | Self::UserGrantRole
                | Self::UserRevokeRole
                | Self::RoleAdd
                | Self::RoleDelete
                | Self::RoleGrantPermission
                | Self::RoleRevokePermission
        )
    }

    #[cold]
    fn explain_unknown(path: &str) -> UnknownPath {
        let Some((service, method)) = path.strip_prefix('/').and_then(|rest| rest.rsplit_once('/'))
        else {
            return UnknownPath::Malformed(path.to_owned());
        };
        match SERVICES.iter().find(|known| **known == service) {
            Some(service) => UnknownPath::Method { service, method: method.to_owned() },
            None => UnknownPath::Service(service.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_leads_back_to_its_method() {
        for method in Method::ALL {
            assert_eq!(Method::from_path(method.path()), Ok(*method));
        }
    }

    /// CVE-2026-33186: a path without its first slash was served, and not authorized.
    #[test]
    fn a_path_is_compared_as_a_whole() {
        for method in Method::ALL {
            assert!(Method::from_path(&method.path()[1..]).is_err());
            assert!(Method::from_path(&format!("/{}", method.path())).is_err());
        }
    }

    #[test]
    fn unknown_paths_are_explained_as_grpc_go_does() {
        let text = |path: &str| Method::from_path(path).expect_err("unknown").to_string();
        assert_eq!(
            text("/etcdserverpb.KV/Nope"),
            "unknown method Nope for service etcdserverpb.KV"
        );
        assert_eq!(text("/nope.Nope/Put"), "unknown service nope.Nope");
        assert_eq!(text("nope"), "malformed method name: \"nope\"");
    }
}
