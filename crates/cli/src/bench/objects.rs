//! Values that compress about as Kubernetes' pods do: field names that all share, settings that differ between
//! applications, and random identifiers. They are no valid objects.

use std::fmt::Write as _;

use super::keys::random;

/// `#` stands for a digit, `%` for a hexadecimal one, `@` for the application's name and `*` for any word.
const HEAD: &str = "k8s\0\n\t\n\x02v1\x12\x03Pod\x12%\n@-%%%%%%%%%%-%%%%%\x12@-\x1a*-*\"\0\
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

/// Returns the object with this number, the same in every run.
pub(super) fn pod(number: usize, bytes: usize) -> Vec<u8> {
    let mut seed = random(number);
    let mut below = |end: usize| {
        seed = random(seed);
        seed % end
    };
    let name = format!("{}-{}", word(below(WORDS)), word(below(WORDS)));
    let (mut text, mut template) = (String::new(), HEAD);
    while text.len() < bytes {
        for letter in template.chars() {
            // Writing to a string cannot fail.
            let _ = match letter {
                '#' => write!(text, "{}", below(10)),
                '%' => write!(text, "{:x}", below(16)),
                '@' => text.write_str(&name),
                '*' => text.write_str(&word(below(WORDS))),
                letter => text.write_char(letter),
            };
        }
        template = PARTS[below(PARTS.len())];
    }
    text.truncate(bytes);
    text.into_bytes()
}

fn word(number: usize) -> String {
    let letters = random(number).to_le_bytes().map(|byte| char::from(b'a' + byte % 26));
    letters[..4 + number % 5].iter().collect()
}
