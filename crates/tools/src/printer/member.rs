//! Responses about members: the Cluster service, leadership, downgrades and alarms.

use std::io;

use prost::Message as _;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmResponse, DowngradeResponse, Member, MemberAddResponse, MemberListResponse,
    MoveLeaderResponse, ResponseHeader,
};
use serde_json::{Value, json};

use super::json::{Object, headed, list};
use super::{Answer, Output, Table};
use crate::go::quote;

fn member(member: &Member, is_hex: bool) -> Value {
    let id = if is_hex {
        Object::default().always("ID", format!("{:x}", member.id))
    } else {
        Object::default().with("ID", member.id)
    };
    id.with("name", member.name.as_str())
        .with("peerURLs", member.peer_urls.clone())
        .with("clientURLs", member.client_urls.clone())
        .with("isLearner", member.is_learner)
        .value()
}

/// A header whose ids are texts, which are shown even if they are zero.
fn hex_header(one: Option<ResponseHeader>) -> Option<Value> {
    one.map(|header| {
        Object::default()
            .always("cluster_id", format!("{:x}", header.cluster_id))
            .always("member_id", format!("{:x}", header.member_id))
            .with("revision", header.revision)
            .with("raft_term", header.raft_term)
            .value()
    })
}

impl Answer for MemberListResponse {
    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        for member in &self.members {
            to.id("ID", member.id)?;
            to.text("Name", &member.name)?;
            member.peer_urls.iter().try_for_each(|url| to.text("PeerURL", url))?;
            member.client_urls.iter().try_for_each(|url| to.text("ClientURL", url))?;
            to.line("IsLearner", member.is_learner)?;
            writeln!(to.out)?;
        }
        Ok(())
    }

    fn json(&self, is_hex: bool) -> Value {
        let members: Vec<Value> = self.members.iter().map(|one| member(one, is_hex)).collect();
        if is_hex {
            return json!({"header": hex_header(self.header), "members": members});
        }
        headed(self.header).with("members", members).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }

    fn table(&self) -> io::Result<Table> {
        let rows = self.members.iter().map(|member| {
            vec![
                format!("{:x}", member.id),
                if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
                member.name.clone(),
                member.peer_urls.join(","),
                member.client_urls.join(","),
                member.is_learner.to_string(),
            ]
        });
        let headings = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Ok((headings, rows.collect()))
    }
}

/// An added member, with the name and the peer URLs to start it with.
#[derive(Debug)]
pub struct MemberAdded<'a> {
    /// The response.
    pub answer: MemberAddResponse,
    /// Its name.
    pub name: &'a str,
    /// Its peer URLs, separated by commas.
    pub peer_urls: &'a str,
}

impl Answer for MemberAdded<'_> {
    /// The lines after the first are the environment of the member's process.
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        let Self { answer, name, peer_urls } = self;
        let added = answer.member.clone().unwrap_or_default();
        let (id, role) = (added.id, if added.is_learner { "as learner " } else { "" });
        let cluster = answer.header.unwrap_or_default().cluster_id;
        let mut members = Vec::new();
        for member in &answer.members {
            // The cluster learns the new member's name when it starts.
            let name = if member.id == id { name } else { member.name.as_str() };
            members.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        writeln!(to.out, "Member {id:16x} added {role}to cluster {cluster:16x}\n")?;
        writeln!(to.out, "ETCD_NAME={}", quote(name.as_bytes()))?;
        writeln!(to.out, "ETCD_INITIAL_CLUSTER={}", quote(members.join(",").as_bytes()))?;
        writeln!(to.out, "ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quote(peer_urls.as_bytes()))?;
        writeln!(to.out, "ETCD_INITIAL_CLUSTER_STATE=\"existing\"")
    }

    fn json(&self, is_hex: bool) -> Value {
        let MemberAddResponse { header, member: added, members } = &self.answer;
        let added = added.as_ref().map(|added| member(added, is_hex));
        let members: Vec<Value> = members.iter().map(|one| member(one, is_hex)).collect();
        if is_hex {
            return json!({"header": hex_header(*header), "member": added, "members": members});
        }
        headed(*header).with("member", added).with("members", members).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.answer.encode_to_vec())
    }
}

/// A member's id, what was done to it (`removed from`, `updated in`), and the members afterwards.
#[derive(Debug)]
pub struct MemberChanged(pub u64, pub &'static str, pub MemberListResponse);

impl Answer for MemberChanged {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        let Self(id, done, answer) = self;
        let cluster = answer.header.unwrap_or_default().cluster_id;
        writeln!(to.out, "Member {id:16x} {done} cluster {cluster:16x}")
    }

    fn json(&self, is_hex: bool) -> Value {
        self.2.json(is_hex)
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        self.2.protobuf()
    }
}

/// A leadership transfer.
#[derive(Debug)]
pub struct LeaderMoved {
    /// The former leader.
    pub from: u64,
    /// The new one.
    pub to: u64,
    /// The response.
    pub answer: MoveLeaderResponse,
}

impl Answer for LeaderMoved {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        writeln!(to.out, "Leadership transferred from {:x} to {:x}", self.from, self.to)
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.answer.header).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.answer.encode_to_vec())
    }
}

/// What a downgrade command has done, and the cluster's version.
#[derive(Debug)]
pub struct Downgraded(pub DowngradeAction, pub DowngradeResponse);

impl Answer for Downgraded {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        let action = self.0.as_str_name().to_ascii_lowercase();
        writeln!(to.out, "Downgrade {action} success, cluster version {}", self.1.version)
    }

    fn json(&self, _is_hex: bool) -> Value {
        headed(self.1.header).with("version", self.1.version.as_str()).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.1.encode_to_vec())
    }
}

impl Answer for AlarmResponse {
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        for alarm in &self.alarms {
            let mut parts = Vec::new();
            if alarm.member_id != 0 {
                parts.push(format!("memberID:{}", alarm.member_id));
            }
            if alarm.alarm != 0 {
                parts.push(format!("alarm:{}", alarm.alarm().as_str_name()));
            }
            writeln!(to.out, "{}", parts.join(" "))?;
        }
        Ok(())
    }

    fn fields(&self, to: &mut Output<'_>) -> io::Result<()> {
        to.header(self.header)?;
        for alarm in &self.alarms {
            to.id("MemberID", alarm.member_id)?;
            to.line("AlarmType", alarm.alarm().as_str_name())?;
            writeln!(to.out)?;
        }
        Ok(())
    }

    fn json(&self, _is_hex: bool) -> Value {
        let alarm = |alarm: &AlarmMember| {
            Object::default().with("memberID", alarm.member_id).with("alarm", alarm.alarm).value()
        };
        headed(self.header).with("alarms", list(self.alarms.iter().map(alarm))).value()
    }

    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Ok(self.encode_to_vec())
    }
}
