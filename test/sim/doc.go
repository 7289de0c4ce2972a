// Package sim runs a whole cluster and its NFS clients on one deterministic schedule, with a
// simulated clock, network and disk, from one seed. It checks that the guarantees to clients hold.
//
// The product code runs unchanged: core.Core with the workers' own code (replica.Manual), the
// log on a simdisk.Disk, the volume with all its protocols, the gateway, the steps of each request
// (serving.Server) and the healer. Only the clock, network, disk and randomness are injected.
// store.Mem replaces Pebble and the host's files, with the same crash semantics. Events take the
// place of the goroutines in packages replica and volumeserver, and coroutines that of the
// goroutines in package heal. There is no Kerberos and no name service.
//
// There are three kinds of cluster (Kind): fixed membership, changing membership, and two data
// nodes with a witness.
//
// A World is one run. It sets up the cluster, runs the clients while injecting faults, heals
// everything, waits for all clients to finish, and checks the outcome. The first violation ends the
// run (World.Err). The same Config produces the same run, event for event, which World.Digest
// verifies.
//
// These invariants are checked at every event:
//   - At any instant of true time, at most one node may serve according to its own clock.
//   - A node that may serve has applied everything that was ever acknowledged.
//   - All replicas apply the same entry at each index and compute the same reply to it,
//     however they divide the log into batches. No reply or read precedes its file data.
//   - An outage lasts at most 3 s if some node could serve, meaning that a majority is up and
//     connected, their disks are making progress, and one of them has all the data.
//
// These properties are checked from the clients' point of view:
//   - File contents and the namespace are linearizable (package porcupine), which implies that each
//     call took effect once.
//   - A lock is held by one client at a time, and a client that renews its lease does not lose it.
//   - A client that renews its lease keeps its session and state.
//   - An NFSv4.0 owner that repeats its last request gets the same reply, from any leader.
//   - An open file stays readable when it is removed, and share reservations exclude other opens,
//     whether or not the open was logged (see noteOpen.atRisk for the one exception). In the end no
//     open is left over, and the removed files are freed.
//   - After the faults stop, every call is answered within a bounded time.
//
// If most members have lost their disks (Config.Ruin), no node may serve, each of those members
// must report its loss, and everything that clients saw must be correct.
//
// File data is damaged on any number of replicas at once, but never in the last intact copy of a
// block. These properties are checked:
//   - No client reads a wrong byte, and no block is given up while a replica has it.
//   - A block is damaged only if a fault has damaged it, whatever crashes there were.
//   - A pack does not change while the log holds it.
//   - A snapshot leaves a replica the blocks that have not changed, even if it is interrupted.
//
// In some runs an administrator takes, clones, mirrors, rolls back and deletes snapshots meanwhile:
//   - A snapshot never changes, on any replica or for any client.
//   - A clone, a mirror and a dataset that was rolled back are equal to their snapshot.
//   - All usage figures and reference counts are exact, and once everything is deleted, nothing is
//     held.
//
// In some runs the volume has taken over from another server. Its handles stay valid and are given
// out again, and a lock that a client held there is granted to no other before it is reclaimed.
//
// At the end, all replicas must have the same checksum and use the same space. They must have every
// block intact, and keep no data that no file refers to. The clients' final reads must be
// consistent with their earlier replies.
package sim
