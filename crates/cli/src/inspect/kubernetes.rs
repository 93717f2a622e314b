//! Shows the protobuf objects of Kubernetes as a tree of fields.
//!
//! The wire format has no names. The table has those that operators look for; any other field appears under its number, and
//! its type is guessed.

use prost::encoding::decode_varint;

use super::name::{escaped, escaped_lines};
use super::value::{LEVELS_MAX, TEXT_BYTES_MAX};
use crate::go::push;

const MAGIC: &[u8] = b"k8s\0";
const HEX_BYTES_MAX: usize = 64;

/// Messages with their fields, as `number=name` or `number=name:Type`. `map`, `time`, `bool` and `text` (a message that only
/// wraps one) are built in.
const MESSAGES: &[(&str, &str)] = &[
    ("Object", "1=metadata:Meta"),
    (
        "Meta",
        "1=name 2=generateName 3=namespace 5=uid 6=resourceVersion 7=generation 8=creationTimestamp:time 9=deletionTimestamp:time \
        10=deletionGracePeriodSeconds 11=labels:map 12=annotations:map 13=ownerReferences:Owner 14=finalizers 17=managedFields:Managed",
    ),
    ("Owner", "1=kind 3=name 4=uid 5=apiVersion 6=controller:bool 7=blockOwnerDeletion:bool"),
    (
        "Managed",
        "1=manager 2=operation 3=apiVersion 4=time:time 6=fieldsType 7=fieldsV1:text 8=subresource",
    ),
    ("Pod", "1=metadata:Meta 2=spec:PodSpec 3=status:PodStatus"),
    (
        "PodSpec",
        "1=volumes 2=containers:Container 3=restartPolicy 4=terminationGracePeriodSeconds 6=dnsPolicy 7=nodeSelector:map \
        8=serviceAccountName 9=serviceAccount 10=nodeName 11=hostNetwork:bool 14=securityContext 18=affinity 19=schedulerName \
        20=initContainers:Container 22=tolerations",
    ),
    (
        "Container",
        "1=name 2=image 3=command 4=args 6=ports:Port 7=env:Variable 8=resources:Resources 9=volumeMounts 10=livenessProbe \
        11=readinessProbe 13=terminationMessagePath 14=imagePullPolicy 15=securityContext",
    ),
    ("Port", "1=name 3=containerPort 4=protocol"),
    ("Variable", "1=name 2=value 3=valueFrom"),
    ("Resources", "1=limits:quantities 2=requests:quantities"),
    (
        "PodStatus",
        "1=phase 2=conditions:Condition 3=message 4=reason 5=hostIP 6=podIP 7=startTime:time 8=containerStatuses:Running 9=qosClass",
    ),
    (
        "Condition",
        "1=type 2=status 3=lastProbeTime:time 4=lastTransitionTime:time 5=reason 6=message",
    ),
    (
        "Running",
        "1=name 2=state 3=lastState 4=ready:bool 5=restartCount 6=image 7=imageID 8=containerID 9=started:bool",
    ),
    ("Deployment", "1=metadata:Meta 2=spec:DeploymentSpec 3=status:DeploymentStatus"),
    (
        "DeploymentSpec",
        "1=replicas 2=selector:Selector 3=template:Pod 4=strategy 6=revisionHistoryLimit 7=paused:bool 9=progressDeadlineSeconds",
    ),
    (
        "DeploymentStatus",
        "1=observedGeneration 2=replicas 3=updatedReplicas 4=availableReplicas 5=unavailableReplicas 6=conditions 7=readyReplicas",
    ),
    ("Selector", "1=matchLabels:map 2=matchExpressions"),
    ("Service", "1=metadata:Meta 2=spec:ServiceSpec 3=status"),
    (
        "ServiceSpec",
        "1=ports:ServicePort 2=selector:map 3=clusterIP 4=type 7=sessionAffinity 18=clusterIPs 19=ipFamilies",
    ),
    ("ServicePort", "1=name 2=protocol 3=port 4=targetPort 5=nodePort"),
    ("Node", "1=metadata:Meta 2=spec:NodeSpec 3=status:NodeStatus"),
    ("NodeSpec", "1=podCIDR 3=providerID 4=unschedulable:bool 5=taints 7=podCIDRs"),
    (
        "NodeStatus",
        "1=capacity:quantities 2=allocatable:quantities 4=conditions:NodeCondition 5=addresses:map 7=nodeInfo 8=images",
    ),
    (
        "NodeCondition",
        "1=type 2=status 3=lastHeartbeatTime:time 4=lastTransitionTime:time 5=reason 6=message",
    ),
    ("ConfigMap", "1=metadata:Meta 2=data:map 3=binaryData:map 4=immutable:bool"),
    ("Secret", "1=metadata:Meta 2=data:map 3=type"),
    ("Lease", "1=metadata:Meta 2=spec:LeaseSpec"),
    (
        "LeaseSpec",
        "1=holderIdentity 2=leaseDurationSeconds 3=acquireTime:time 4=renewTime:time 5=leaseTransitions",
    ),
    (
        "Event",
        "1=metadata:Meta 2=involvedObject:Reference 3=reason 4=message 5=source 6=firstTimestamp:time 7=lastTimestamp:time 8=count 9=type \
        10=eventTime:time 12=action 14=reportingComponent 15=reportingInstance",
    ),
    ("Reference", "1=kind 2=namespace 3=name 4=uid 5=apiVersion 6=resourceVersion 7=fieldPath"),
];

#[derive(Clone, Copy)]
enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

pub(super) fn kind(value: &[u8]) -> Option<String> {
    Some(escaped(part(part(value.strip_prefix(MAGIC)?, 1)?, 2)?))
}

/// Returns API version and kind, and the fields.
pub(super) fn describe(value: &[u8]) -> Option<(String, String)> {
    let (kind, envelope) = (kind(value)?, value.strip_prefix(MAGIC)?);
    let (version, object) = (
        escaped(part(part(envelope, 1)?, 1)?),
        part(envelope, 2).filter(|object| is_message(object))?,
    );
    let mut text = String::new();
    let is_known =
        MESSAGES.iter().any(|(name, fields)| *name == kind && fields.starts_with("1=metadata"));
    message(&mut text, object, if is_known { &kind } else { "Object" }, 0);
    Some((format!("{version:.64} {kind:.64}"), text))
}

fn message(out: &mut String, bytes: &[u8], kind: &str, level: usize) {
    let known = MESSAGES.iter().find(|(name, _)| *name == kind).map_or("", |(_, fields)| fields);
    let mut previous = 0;
    for (number, field) in fields(bytes) {
        if out.len() > TEXT_BYTES_MAX {
            return;
        }
        let (digits, indent) = (number.to_string(), "  ".repeat(level));
        let declared =
            known.split(' ').find_map(|field| field.strip_prefix(&digits)?.strip_prefix('='));
        let (name, kind) =
            declared.map_or((digits.as_str(), ""), |it| it.split_once(':').unwrap_or((it, "")));
        match (field, kind) {
            // Kubernetes writes most fields even if they are not set.
            (Field::Bytes([]), _) => {}
            (Field::Number(0), _) if declared.is_none() => {}
            (Field::Number(value), "bool") => {
                push(out, format_args!("{indent}{name}: {}\n", value != 0))
            }
            (Field::Number(value), _) => {
                push(out, format_args!("{indent}{name}: {}\n", value.cast_signed()))
            }
            (Field::Bytes(entry), "map" | "quantities") => {
                if previous != number {
                    push(out, format_args!("{indent}{name}:\n"));
                }
                let value = part(entry, 2)
                    .and_then(|value| if kind == "map" { Some(value) } else { part(value, 1) });
                leaf(
                    out,
                    &(indent + "  "),
                    &escaped(part(entry, 1).unwrap_or_default()),
                    value.unwrap_or_default(),
                );
            }
            (Field::Bytes(bytes), "time") => {
                leaf(out, &indent, name, time(bytes).as_ref().map_or(bytes, String::as_bytes))
            }
            (Field::Bytes(bytes), "text") => {
                leaf(out, &indent, name, part(bytes, 1).unwrap_or(bytes))
            }
            (Field::Bytes(bytes), _)
                if level < LEVELS_MAX
                    && is_message(bytes)
                    && (!kind.is_empty() || !is_line(bytes)) =>
            {
                let start = out.len();
                push(out, format_args!("{indent}{name}:\n"));
                let heading_end = out.len();
                message(out, bytes, kind, level + 1);
                if out.len() == heading_end && heading_end <= TEXT_BYTES_MAX {
                    out.truncate(start);
                }
            }
            (Field::Bytes(bytes), _) => leaf(out, &indent, name, bytes),
        }
        previous = number;
    }
}

fn leaf(out: &mut String, indent: &str, name: &str, bytes: &[u8]) {
    push(out, format_args!("{indent}{name}: "));
    if std::str::from_utf8(bytes).is_err() {
        bytes.iter().take(HEX_BYTES_MAX).for_each(|byte| push(out, format_args!("{byte:02x}")));
        // The checksum makes a change further on show in a difference.
        push(out, format_args!(" ({} bytes, CRC {:08x})\n", bytes.len(), crc32c::crc32c(bytes)));
        return;
    }
    let text = escaped_lines(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]);
    if text.contains('\n') {
        out.push('|');
        text.lines().for_each(|line| push(out, format_args!("\n{indent}  {line}")));
    } else {
        out.push_str(&text);
    }
    out.push('\n');
}

fn time(bytes: &[u8]) -> Option<String> {
    let mut parts = [0; 2];
    for (number, field) in fields(bytes) {
        let Field::Number(value) = field else { return None };
        parts[usize::from(number != 1)] = value.cast_signed();
    }
    Some(jiff::Timestamp::new(parts[0], parts[1].try_into().ok()?).ok()?.to_string())
}

fn is_line(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

fn is_message(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        if take_field(&mut bytes).is_none() {
            return false;
        }
    }
    true
}

fn part(message: &[u8], wanted: u64) -> Option<&[u8]> {
    fields(message).find_map(|(number, field)| match field {
        Field::Bytes(bytes) if number == wanted => Some(bytes),
        _ => None,
    })
}

fn fields(mut bytes: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    std::iter::from_fn(move || take_field(&mut bytes))
}

/// Kubernetes has no fields of fixed width, so bytes that look like one are no message.
fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let (tag, value) = (decode_varint(bytes).ok()?, decode_varint(bytes).ok()?);
    match (tag >> 3, tag & 7) {
        (number @ 1.., 0) => Some((number, Field::Number(value))),
        (number @ 1.., 2) => {
            Some((number, Field::Bytes(bytes.split_off(..usize::try_from(value).ok()?)?)))
        }
        _ => None,
    }
}
