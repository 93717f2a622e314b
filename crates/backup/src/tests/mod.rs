//! A real machine and shipper on a paused clock, with a directory as the store.

mod choice;
mod damage;
mod histories;
mod lab;
mod model;
mod settings;
mod shipping;
