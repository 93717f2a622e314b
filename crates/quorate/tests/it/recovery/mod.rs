//! What happens around a running cluster: starts, restores and offline tools on a bad day.

mod copies;
mod damage;
mod directory;
mod earlier_etcds;
mod founders;
mod histories;
mod hole;
mod mistakes;
mod pause;
mod repair;
mod salvage;
mod settings_check;
mod tools;
