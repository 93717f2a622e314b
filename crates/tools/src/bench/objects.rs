//! Values with the sizes and the compressibility of the objects that `interop/programs/record.py` records.
//!
//! They have field names that all share, settings that differ between applications, and random identifiers. They are no
//! valid objects.

use super::keys::random;

/// `#` stands for a digit, `%` for a hexadecimal one, `@` for the application's name and `*` for any word.
const POD: &str = "k8s\0\n\t\n\x02v1\x12\x03Pod\x12%\n@-%%%%%%%%%%-%%%%%\x12@-\x1a*-*\"\0\
    $%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%2\x008\0B\x08\x08%%%%%%\x06\x10\0\
    Z\x16app.kubernetes.io/name\x12@Z\x19app.kubernetes.io/version\x12#.##.#Z\x11pod-template-hash\x12%%%%%%%%%%\
    j\nReplicaSet\x1a@\"$%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%\x07apps/v10\x018\x01\
    \n\x17kube-controller-manager\x12\x06Update\x1a\x02v12\x08FieldsV1:\
    {\"f:metadata\":{\"f:generateName\":{},\"f:labels\":{\".\":{},\"f:app.kubernetes.io/name\":{},\"f:pod-template-hash\":{}},\
    \"f:ownerReferences\":{\".\":{}}},\"f:spec\":{\"f:containers\":{\"k:{\\\"name\\\":\\\"@\\\"}\":{\".\":{},\"f:image\":{},\
    \"f:imagePullPolicy\":{},\"f:name\":{},\"f:resources\":{\".\":{},\"f:limits\":{\".\":{},\"f:cpu\":{},\"f:memory\":{}}},\
    \"f:terminationMessagePath\":{},\"f:terminationMessagePolicy\":{}}},\"f:dnsPolicy\":{},\"f:enableServiceLinks\":{},\
    \"f:restartPolicy\":{},\"f:schedulerName\":{},\"f:securityContext\":{},\"f:terminationGracePeriodSeconds\":{}}}\
    \n\x15kube-api-access-%%%%%\x12\x05token\n\x10kube-root-ca.crt\x12\x06ca.crt\x12\x12metadata.namespace\
    \x1a-/var/run/secrets/kubernetes.io/serviceaccountj\x14/dev/termination-logr\x0cIfNotPresent\x1a\x06Always\
    2\x0cClusterFirstR\x1eip-10-#-###-##.compute.internal\x11default-scheduler\
    \n\x1cnode.kubernetes.io/not-ready\x12\x06Exists\"\tNoExecute\n\x1enode.kubernetes.io/unreachable\x12\x06Exists\"\tNoExecute\
    \n\x07Running\x12\x0bInitialized\x12\x04True%%%%\x12\x05Ready\x12\x04True%%%%\x12\x0cPodScheduled\x12\x04True%%%%\
    \x0b10.#.###.##2\x0c10.244.##.###\x12example.com/*/@:#.##.#\
    sha256:%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%\
    containerd://%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%J\tBurstable";

const LEASE: &str = "k8s\0\n\x1f\n\x16coordination.k8s.io/v1\x12\x05Lease\n\x1fip-10-#-###-##.*.@.internal\x12%%%%%%%%%%\x1a\x0f*-*-lease\
    $%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%B\x08\x08%%%%%%\n\x04Node\x1aip-10-#-###-##.*.*.internal\"$%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%\
    \n\x07kubelet\x12\x06Update\x1a\x16coordination.k8s.io/v1\"\x08\x08%%%%%%2\x08FieldsV1:\
    {\"f:metadata\":{\"f:ownerReferences\":{\".\":{},\"k:{\\\"uid\\\":\\\"%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%\\\"}\":{}}},\
    \"f:spec\":{\"f:holderIdentity\":{},\"f:leaseDurationSeconds\":{},\"f:renewTime\":{}}}\n\x1f@.internal\x10(%%%%%%%%%%%%";

const EVENT: &str = "k8s\0\n\x0b\n\x02v1\x12\x05Event\n0@-%%%%%%%%%%-%%%%%.18f5d4%%%%%%%%%%\x1a*\
    $%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%B\x08\x08%%%%\n\x07kubelet\x12\x06Update\x1a\x02v12\x08FieldsV1:\
    {\"f:count\":{},\"f:firstTimestamp\":{},\"f:involvedObject\":{},\"f:lastTimestamp\":{},\"f:message\":{},\"f:reason\":{},\
    \"f:reportingComponent\":{},\"f:reportingInstance\":{},\"f:source\":{\"f:component\":{},\"f:host\":{}},\"f:type\":{}}\
    \n\x03Pod\x12*\x1a@-%%%%%%%%%%-%%%%%\"$%%%%%%%%-%%%%-4%%%-%%%%-%%%%%%%%%%%%\x02v12\x04####:\x1fspec.containers{@}\
    \x1a\x07*\"!Stopping container @\n\x07kubelet\x12\x1fip-10-#-###-##.*.internal2\x08\x08%%%%%%%%\x01J\x06NormalR\0b\0r\x07kubelet";

/// Random ones of these follow until the object has its length.
const PARTS: [&str; 6] = [
    "\"k:{\\\"name\\\":\\\"*_*\\\"}\":{\".\":{},\"f:name\":{},\"f:value\":{}},",
    ":%\n%*_*\x12%http://*.*.svc.cluster.local:8###",
    "\"k:{\\\"mountPath\\\":\\\"/etc/*\\\"}\":{\".\":{},\"f:mountPath\":{},\"f:name\":{},\"f:readOnly\":{}},",
    "\"k:{\\\"containerPort\\\":####,\\\"protocol\\\":\\\"TCP\\\"}\":{\".\":{},\"f:containerPort\":{},\"f:protocol\":{}},",
    "\"k:{\\\"type\\\":\\\"*Ready\\\"}\":{\".\":{},\"f:lastProbeTime\":{},\"f:lastTransitionTime\":{},\"f:status\":{}},",
    "B%\n\x03cpu\x12\x06\n\x04#00m\n\x06memory\x12\x07\n\x05###Mi\"%--*-*=##",
];

const WORDS: usize = 2000;
const DIGITS: &[u8] = b"0123456789abcdef";

/// The mean size of each fifth of the recorded objects other than leases and events, in percent of the mean of all.
pub(super) const SIZE_PERCENTS: [usize; 5] = [35, 73, 98, 121, 173];
/// A watched value begins with its time.
const BYTES_MIN: usize = 8;
/// Larger objects have one size, so that none exceeds a limit that `--value-bytes` stays within.
const VARIED_BYTES_MAX: usize = 100_000;

/// What a value resembles.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// Also stands for replica sets, deployments and endpoints.
    Pod,
    Lease,
    Event,
}

impl Kind {
    /// Returns the size of the object with this number. Sizes repeat with [`SIZE_PERCENTS`].
    pub(super) fn bytes(self, number: usize, mean: usize) -> usize {
        let varied = mean * SIZE_PERCENTS[number % SIZE_PERCENTS.len()] / 100;
        if matches!(self, Self::Pod) && varied >= BYTES_MIN && mean <= VARIED_BYTES_MAX {
            varied
        } else {
            mean
        }
    }
}

/// Returns the object with this number, the same in every run.
pub(super) fn object(kind: Kind, number: usize, mean_bytes: usize) -> Vec<u8> {
    let mut seed = random(number);
    let mut below = |end: usize| {
        seed = random(seed);
        seed % end
    };
    let name: Vec<u8> = word(below(WORDS)).chain(*b"-").chain(word(below(WORDS))).collect();
    let mut template = match kind {
        Kind::Pod => POD,
        Kind::Lease => LEASE,
        Kind::Event => EVENT,
    };
    let (mut text, bytes) = (Vec::new(), kind.bytes(number, mean_bytes));
    while text.len() < bytes {
        for letter in template.bytes() {
            match letter {
                b'#' => text.push(DIGITS[below(10)]),
                b'%' => text.push(DIGITS[below(16)]),
                b'@' => text.extend(&name),
                b'*' => text.extend(word(below(WORDS))),
                letter => text.push(letter),
            }
        }
        template = PARTS[below(PARTS.len())];
    }
    text.truncate(bytes);
    text
}

fn word(number: usize) -> impl Iterator<Item = u8> {
    let letters = random(number).to_le_bytes().map(|byte| b'a' + byte % 26);
    letters.into_iter().take(4 + number % 5)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::kubernetes::{EVENT_BYTES, LEASE_BYTES};

    /// The level, the samples and the dictionary are those of the database.
    #[test]
    fn objects_compress_at_most_15_percent_worse_than_recorded_ones_and_never_better() {
        for (kind, bytes, recorded_permille) in [
            (Kind::Pod, 3000, 170),
            (Kind::Pod, 4500, 170),
            (Kind::Event, EVENT_BYTES, 256),
            (Kind::Lease, LEASE_BYTES, 320),
        ] {
            let mut objects = (0..).map(|number| object(kind, number, bytes));
            let samples: Vec<_> = objects.by_ref().take((2 << 20) / bytes).collect();
            let dictionary = zstd::dict::from_samples(&samples, 63 << 10).unwrap();
            let mut compressor = zstd::bulk::Compressor::with_dictionary(2, &dictionary).unwrap();
            let sizes = objects.take(1000).map(|value| compressor.compress(&value).unwrap().len());
            let permille = sizes.sum::<usize>() / bytes;
            let allowed = recorded_permille..=recorded_permille * 115 / 100;
            assert!(allowed.contains(&permille), "{kind:?} of {bytes} bytes: {permille}");
        }
    }

    #[test]
    fn sizes_vary_around_their_mean() {
        let sizes = [0, 1, 2, 3, 4].map(|number| object(Kind::Pod, number, 1000).len());
        assert!(sizes[0] < sizes[4] && sizes.iter().sum::<usize>() == 5000, "{sizes:?}");
    }
}
