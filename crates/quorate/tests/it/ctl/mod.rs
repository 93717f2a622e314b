//! `quorate ctl` against real members, also sick ones.
