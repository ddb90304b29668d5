// Package nameservers watches the name servers outside the cluster on which the platform zones
// depend. There are two kinds:
//
//   - The servers of a parent zone, such as those of .test for p-dns.test, publish the zone's
//     delegation: its NS records, the addresses of those servers (the glue), and any DS records. A
//     [Checker] compares the delegation with authd's configuration. On the leader, a [ParentMonitor]
//     repeats that every minute, and marks a zone that resolvers cannot resolve, so that the keys in
//     it stop signing.
//   - A secondary runs other software, and copies zones from the nodes. On the leader, a
//     [SecondaryMonitor] notifies it of changes, and polls the serials of its copies. The monitor adds
//     a new secondary to the NS records once it serves the zones, and deletes a removed one once no
//     resolver can still use it. New keys wait until the monitor has seen them reach the secondaries.
//
// What the monitors learn stays in the leader's memory, except for the decisions that they propose.
// The next leader queries the servers again.
//
// The package does not speak DNS itself: it calls the functions in [Config]. Package zone/transfer
// serves the zone transfers.
package nameservers
