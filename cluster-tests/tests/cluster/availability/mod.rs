//! With default options, a cluster keeps serving across regions, behind partitions and on bad disks.

mod disks;
mod distance;
mod fixture;
mod leadership;
mod locks;
mod overload;
mod partitions;
mod resolver;
mod slow_reads;
mod writers;
