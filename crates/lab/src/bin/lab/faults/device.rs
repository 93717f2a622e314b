//! Faults of the block devices below the members' file systems. Hung and slow devices are rounds of `lasting.rs`.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::cluster::{Cluster, own_id};
use lab::device::{Condition, Device};
use rustix::process::Signal;
use tokio::time::sleep;

use super::lasting::{Role, time_until_served};
use super::table::Figures;
use super::{CALM, MEMBERS, Run, SETTLE_TIMEOUT};

/// The member that a fault of one device strikes. It is of this release in a mixed cluster too.
pub(super) const VICTIM: usize = MEMBERS - 1;
const POLL: Duration = Duration::from_millis(50);

/// What fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum DeviceFault {
    PowerCut,
    Failure(Role),
    BadSector,
    HungWhileBusy,
}

impl DeviceFault {
    /// A power cut is repeated, because what it loses is random.
    pub(super) const ALL: [Self; 7] = [
        Self::HungWhileBusy,
        Self::PowerCut,
        Self::PowerCut,
        Self::PowerCut,
        Self::Failure(Role::Leader),
        Self::Failure(Role::Follower),
        Self::BadSector,
    ];
}

impl fmt::Display for DeviceFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PowerCut => "all machines lose power",
            Self::Failure(Role::Leader) => "the device of the leader fails",
            Self::Failure(Role::Follower) => "the device of a follower fails",
            Self::HungWhileBusy => "the busy device of an idle leader hangs",
            Self::BadSector => "bad sector in a database",
        })
    }
}

/// Makes the data directory of each member the root of a file system, as a volume does.
pub(super) fn attach(cluster: &Cluster) -> Result<Vec<Device>> {
    cluster.members.iter().map(|member| Device::new(&member.data)).collect()
}

impl Run {
    pub(super) async fn device_round(&mut self, fault: DeviceFault) -> Result<Figures> {
        match fault {
            DeviceFault::Failure(role) => self.give_role(VICTIM, role).await?,
            DeviceFault::HungWhileBusy => return self.hang_busy_device().await,
            DeviceFault::PowerCut | DeviceFault::BadSector => {}
        }
        let load = self.start_load().await?;
        sleep(2 * CALM).await;
        let began = Instant::now();
        match fault {
            DeviceFault::PowerCut => self.cut_power().await?,
            DeviceFault::Failure(_) => {
                self.devices[VICTIM].set(Condition::Failed);
                let status = self.cluster.wait_for_end(VICTIM).await?;
                ensure!(status.is_some_and(|it| !it.success()), "the member exits with {status:?}");
                self.reboot(VICTIM)?;
            }
            DeviceFault::BadSector => self.spoil_sector().await?,
            DeviceFault::HungWhileBusy => unreachable!("it runs without a load"),
        }
        self.wait_until_healthy().await?;
        let took = began.elapsed();
        sleep(CALM).await;
        self.check_load(load, false).await?;
        Ok(vec![("all three members serve", Some(took))])
    }

    /// Under a load, the leader would be in a sync before the kernel holds its writes.
    async fn hang_busy_device(&mut self) -> Result<Figures> {
        self.give_role(VICTIM, Role::Leader).await?;
        let members = self.cluster.endpoints(&[]);
        let leader = own_id(&members[VICTIM].status().await?);
        sleep(2 * CALM).await;
        let flood = self.devices[VICTIM].hang_while_busy().await?;
        let began = Instant::now();
        let _may_fail = members[0].put("large", &"x".repeat(300_000)).await;
        let took = time_until_served(&members[..VICTIM], Some(leader), began).await;
        self.devices[VICTIM].set(Condition::Healthy);
        drop(flood);
        ensure!(took.is_some(), "no other member has taken over");
        self.wait_until_healthy().await?;
        Ok(vec![("another leader; puts and leases at normal speed", took)])
    }

    async fn cut_power(&mut self) -> Result<()> {
        let member = self.cluster.members[VICTIM].api.clone();
        let key = format!("before-power-cut/{}", self.rounds);
        member.put(&key, "").await?;
        // Members without power must not react to their devices' errors.
        for number in 0..MEMBERS {
            self.cluster.signal(number, Signal::KILL)?;
            self.devices[number].set(Condition::Failed);
        }
        for number in 0..MEMBERS {
            self.cluster.wait_for_end(number).await?;
            self.reboot(number)?;
        }
        self.wait_until_healthy().await?;
        ensure!(member.get(&key).await?.count == 1, "the last acknowledged write is lost");
        Ok(())
    }

    async fn spoil_sector(&mut self) -> Result<()> {
        let member = self.cluster.members[VICTIM].api.clone();
        let data = self.cluster.members[VICTIM].data.clone();
        let key = format!("on-bad-sector/{}", self.rounds);
        member.put(&key, "").await?;
        // The stop commits the key to the database.
        self.cluster.signal(VICTIM, Signal::TERM)?;
        self.cluster.wait_for_end(VICTIM).await?;
        // With its journal, the member would refuse a fourth repair within a day.
        drop(std::fs::remove_file(data.join("member/repair")));
        self.devices[VICTIM].spoil(&data.join("member/snap/db"), &key)?;
        let bad_reads = self.devices[VICTIM].bad_reads();
        self.reboot(VICTIM)?;
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while !member.get(&key).await.is_ok_and(|found| found.count == 1) {
            self.cluster.check_processes()?;
            ensure!(Instant::now() < deadline, "the member does not serve the key again");
            sleep(POLL).await;
        }
        ensure!(self.devices[VICTIM].bad_reads() > bad_reads, "the bad sector was never read");
        Ok(())
    }

    fn reboot(&mut self, number: usize) -> Result<()> {
        self.devices[number].reboot(&mut self.random)?;
        self.cluster.rerun(number)
    }
}
