package alert

import (
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
)

// These constants set how long a condition may last before it raises an alert.
const (
	// takeoverGrace is how long a volume may have no leader while a new leader is elected.
	takeoverGrace = 2 * time.Second
	// stallGrace is how long requests may wait at a leader.
	stallGrace = time.Second
	// unreachableGrace is how long a volume's address may be unresponsive or missing from its
	// leader.
	unreachableGrace = 2 * time.Second
	// MaxSettingsLag is how long a change to the cluster state may take to reach a node.
	MaxSettingsLag = time.Second
	// retryGrace is how long a node may keep failing to apply a setting.
	retryGrace = 3 * time.Second
	// dnsGrace is how long a name server may be unresponsive.
	dnsGrace = 10 * time.Second
	// groupMoveGrace is how long a failover group may take to move between nodes.
	groupMoveGrace = 30 * time.Second
	// groupStartGrace replaces groupMoveGrace while a group is starting without a known problem.
	groupStartGrace = 5 * time.Minute
	// leaderlessGrace is how long the cluster's Raft group may have no leader.
	leaderlessGrace = 3 * time.Second
)

// These are the alert codes that the verdict depends on.
const (
	codeTakeover     = "volume-takeover"
	codeLeaderUnseen = "leader-unseen"
	codeShared       = "address-shared"
	codeFull         = "volume-full"
	codeShutOut      = "shut-out"
	codeUnanswered   = "address-unanswered"
)

// rules lists every kind of alert. Alerts of equal severity are reported in this order.
var rules = []Rule{
	{
		Code: "node-removed", Severity: api.SeverityRemoved, find: nodeRemoved, Local: true,
		Message: "node X was removed from the cluster or its certificate was revoked",
		Meaning: "the queried node no longer belongs to the cluster",
		Action:  "stop it and delete its data directory if you do not need the data, or rejoin it as a new node",
	},
	{
		Code: "not-contacted", Severity: api.SeverityCutOff, find: clusterUnknown, Local: true,
		Message: "node X has not been contacted by the cluster yet",
		Meaning: "the node has just joined, and the other nodes are down or have not reached its advertised " +
			"address, so it has no information about volumes yet",
		Action: "retry shortly. If this persists, start the other nodes, and check its `peer_address` and the network",
	},
	{
		Code: "clock-wrong", Severity: api.SeverityCutOff, find: clockWrong, Local: true,
		Message: "this node's clock is wrong",
		Meaning: "the queried node's clock is off by months, so this node and the others consider each other's " +
			"certificates expired",
		Action: "set the clock, and the nodes reconnect automatically. " +
			"Do not delete any data directory before doing so",
	},
	{
		Code: "old-keys", Severity: api.SeverityAttention, find: oldKeys, Local: true,
		Message: "node X is shut out, because it has missed the replacement of the cluster's keys",
		Meaning: "the node was down during `holdfast cert rotate`, or was restored from an older image",
		Action: "unless its disks have been in the wrong hands, run `holdfast node readmit X` on another data node, " +
			"and the printed command on X",
	},
	{
		Code: "own-certificate-expired", Severity: api.SeverityAttention, find: ownCertificateExpired, Local: true,
		Message: "this node's certificate expired on DATE",
		Meaning: "a clock is wrong, or the node was offline for longer than its certificate's lifetime",
		Action: "compare `date` on this node and another, and correct the wrong clock. " +
			"If both are right, check the log or, if the node is a witness, replace it",
	},
	{
		Code: "certificate-expired", Severity: api.SeverityAttention, find: peerCertificateExpired, Local: true,
		Message: "the certificate of node X expired on DATE",
		Meaning: "a clock is wrong, or node X was offline for longer than its certificate's lifetime",
		Action: "compare `date` on node X and another node, and correct the wrong clock. " +
			"If both are right, check the log of X or, if X is a witness, replace it",
	},
	{
		Code: "certificate-refused", Severity: api.SeverityAttention, find: certificateRefused, Local: true,
		Message: "node X rejects this node's certificate",
		Meaning: "this node was removed, possibly by `holdfast recover`, or a clock is off by months. " +
			"The message names X's clock if that is the cause. " +
			"Nodes that were removed together by a recovery may serve stale data at the volumes' addresses",
		Action: "if the message names a clock, set it. If not, run `holdfast status` on X. " +
			"If it does not list this node, stop holdfast here immediately (see " +
			"[recovery](../how-to/recover.md#a-lost-node-has-returned-after-a-recovery)). " +
			"Otherwise compare `date` on both nodes and correct the wrong clock. " +
			"Do not delete any data directory before doing so",
	},
	{
		Code: "nodes-moved", Severity: api.SeverityCutOff, find: nodesMoved, Local: true,
		Message: "node X is no longer at its recorded address, and finds no majority",
		Meaning: "the machine's address has changed, and probably those of the other nodes too",
		Action: "[tell each node the new addresses](../how-to/move-to-another-network.md). " +
			"If nothing has moved, restore the machine's address",
	},
	{
		Code: "node-alone", Severity: api.SeverityCutOff, find: nodeIsolated, Local: true,
		Lateness: true,
		Message:  "node X cannot reach any other node (since DATE)",
		Meaning: "its network is down, or all other nodes are down. " +
			"It cannot determine which, so it does not know whether volumes are being served. " +
			"The status shown dates from that time",
		Action: "check its network, and query another node. " +
			"If none responds, start them, because a volume needs a majority of its nodes. " +
			"If they are permanently lost, [recover](../guide/respond-to-a-failure.md#the-majority-is-lost)",
	},
	{
		Code: "pair-split", Severity: api.SeverityDown, find: pairSplit,
		Message: "nodes X and Y have both continued alone",
		Meaning: "a fencing device or an administrator wrongly confirmed that a machine was off. " +
			"Each node may now have data that the other is missing",
		Action: "choose one node and back up the other node's volumes (see [two " +
			"machines](../failover-groups/set-up-fencing.md#if-both-nodes-continued-alone))",
	},
	{
		Code: "pair-waits", Severity: api.SeverityDown, Fault: api.FaultPairWaits, AssumesPeerOff: true,
		Text: "node $node was alone before it restarted and is waiting for node $peer",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return startOrConfirmRemedy(fault.Peer)
		},
		Message: "node X was alone before it restarted and is waiting for node Y",
		Meaning: "in a [two-node cluster](../failover-groups/set-up-fencing.md#two-machines-without-a-witness), " +
			"a node that has just started does not know what happened while it was down",
		Action: "start Y or, if you are sure that it is powered off, run `holdfast node confirm-off b`",
	},
	{
		Code: "pair-behind", Severity: api.SeverityDown, find: pairBehind,
		Message: "node X cannot continue alone because node Y may have newer data",
		Meaning: "X has not caught up with Y since X started or was fenced. Y may still be serving",
		Action:  "query Y, or start it. If it is permanently lost, run `holdfast recover`",
	},
	{
		Code: codeFencing, Severity: api.SeverityDown, find: pairFencing, Local: true,
		Message: "node X is fencing node Y, which has not responded since DATE",
		Meaning: "X is waiting for its fencing delay or for confirmation from the fencing device. " +
			"It then continues alone",
		Action: "wait. If the device hangs and you are sure that Y is powered off, run `holdfast node confirm-off b`",
	},
	{
		Code: "pair-stuck", Severity: api.SeverityDown, Fault: api.FaultPairStuck, AssumesPeerOff: true,
		Text: "node $node cannot fence node $peer, which is not responding",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(wait("Wait for a retry"), confirmOffRemedy("the machine", fault.Peer))
		},
		Detail:  "$detail",
		Message: "node X cannot fence node Y, which is not responding",
		Meaning: "the fencing device is not responding, for example because it lost power along with the machine",
		Action:  "inspect the machine. If you are sure that Y is powered off, run `holdfast node confirm-off b`",
	},
	{
		Code: "files-gone", Severity: api.SeverityDown, After: takeoverGrace, AllowsForElection: true, find: filesGone,
		Message: "volume V: the files of most copies are missing",
		Meaning: "the volume's files were missing when the listed nodes started. " +
			"Acknowledged data may be missing with them, so no node starts with an empty volume",
		Action: "stop holdfast on those nodes, mount the disks or move the directories back, and start it again. " +
			"The volume resumes once a majority of its nodes have their files. " +
			"If no copy remains, only the latest backup is left. " +
			"See [recovery](../guide/respond-to-a-failure.md#two-nodes-are-down)",
	},
	{
		Code:              "newest-data-away",
		Severity:          api.SeverityDown,
		After:             takeoverGrace,
		AllowsForElection: true,
		find:              latestDataUnreachable,
		Message:           "volume V: it is not being served because only node X may have the latest data",
		Meaning: "the other copy was, or may have been, lost or out of date when X failed. " +
			"Clients are waiting",
		Action: "start X. Only if its disk is permanently lost, run `holdfast recover main` to continue with " +
			"the older copy",
	},
	{
		Code:              "volume-down",
		Severity:          api.SeverityDown,
		After:             takeoverGrace,
		AllowsForElection: true,
		find:              volumeDown,
		Lateness:          true,
		Message:           "volume V: it is not being served and its clients are waiting",
		Meaning:           "too few of the volume's nodes are up, or they cannot reach each other",
		Action: "start the listed nodes and check the network between them. No data is lost. " +
			"If they are permanently lost, [recover](../guide/respond-to-a-failure.md#the-majority-is-lost)",
	},
	{
		Code: "requests-wait", Severity: api.SeverityDown, After: stallGrace, find: requestsWait,
		Lateness: true,
		Message:  "volume V: its leader, node X, has not answered any request",
		Meaning: "the leader is running but making no progress, for example because its disk hangs or it " +
			"is short of CPU, and no other node can take over",
		Action: "check the resource that the alert names, and find out why the other copies are not in sync. " +
			"Run `holdfast move` once a copy is in sync. If a failover group's storage hangs for long, " +
			"the machine is reset where that helps",
	},
	{
		Code: "address-lost", Severity: api.SeverityDown, After: unreachableGrace, find: addressLost,
		Message: "volume V: clients cannot reach its leader, node X, at Y",
		Meaning: "the leader could not acquire address Y or has no connectivity there, because another machine had " +
			"the address first or a device is missing or down, or the address's agent has not succeeded yet. " +
			"No other node is in a better position",
		Action: "fix the reported cause, and run `holdfast doctor` on that node",
	},
	{
		Code: codeUnanswered, Severity: api.SeverityDown, After: unreachableGrace, find: addressUnanswered,
		Lateness: true,
		Message:  "volume V: its address X is not responding",
		Meaning: "other nodes probe the address as a client would and get no response. " +
			"The fault is in a cable, switch port, VLAN or firewall between the clients and the leader",
		Action: "check the cables, switches and firewalls between the clients and the leader, " +
			"or try another node with `holdfast move`",
	},
	{
		Code: "group-unpublished", Severity: api.SeverityDown, After: unreachableGrace, find: groupUnpublished,
		Message: "clients cannot reach failover group X on node Y, because its address is not published",
		Meaning: "the group is running, but the cloud's API has not directed its address to that node. " +
			"The call is retried, and the group is not restarted",
		Action: "run `holdfast doctor` on that node. If only that node cannot use the API, run `holdfast move web`",
	},
	{
		Code: "group-stopped", Severity: api.SeverityDown, After: groupMoveGrace, find: groupStopped,
		Message: "failover group X is not running",
		Meaning: "it has failed on all its nodes, cannot be stopped on its previous node, or is slow to move. " +
			"Alternatively, its previous node is not responding and may still be running it",
		Action: "fix the reported cause. After fixing a failure, run `holdfast group retry web`",
	},
	{
		Code: api.AlertClientsHeld, Severity: api.SeverityDown, find: clientsHeld,
		Message: "volume V: a switch on X is holding clients back",
		Meaning: "a switch from another server, or its undo, has begun to drop the clients' packets and has not let " +
			"them through again. It is still running, or was interrupted",
		Action: "wait for the command. " +
			"If it has ended, " +
			"[finish or undo the switch](../migration/migrate-an-nfs-server.md#finish-or-undo-the-switch) " +
			"on that machine",
	},
	{
		Code: "withdrawn", Severity: api.SeverityDown, Fault: api.FaultWithdrawn, DetectedByLeader: true,
		Text: "it has stopped serving its clients, but still has their address",
		Remedy: func(_ string, _ *api.Fault) remedy {
			return join(
				run("Finish ", holdfast("switch", "undo")).when(api.IfWanted),
				prose(" on the machine where the switch ran"),
			)
		},
		Message: "volume V: it has stopped serving its clients, but still has their address",
		Meaning: "the undo of a switch is running, or was interrupted",
		Action:  "run `holdfast switch undo` again",
	},
	{
		Code: "grace-period", Severity: api.SeverityAttention, Fault: api.FaultGrace, DetectedByLeader: true,
		Text: "new opens and locks may wait while the old server's clients reclaim theirs",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return wait("Wait for the end of the grace period, which lasts up to " + fault.Detail)
		},
		Message: "volume V: new opens and locks may wait",
		Meaning: "the volume has just taken over from another server. " +
			"The grace period starts with the first request, and ends early once all known locks are reclaimed",
		Action: "nothing; `holdfast switch status main` lists the locks",
	},
	{
		Code: codeShutOut, Severity: api.SeverityAttention, After: retryGrace, Fault: api.FaultShutOut,
		Text:   "new clients cannot connect to $setting on node $node",
		Remedy: fixCauseOfFault, NamesCause: true,
		Detail:  "$detail",
		Message: "new clients cannot connect to X on node Y",
		Meaning: "another program is using the port, the machine does not have the address, " +
			"or the node is out of connections or file descriptors. Connected clients may still be served",
		Action: "fix the reported cause; the node keeps retrying",
	},
	{
		Code: codeShared, Severity: api.SeverityAttention, find: addressShared,
		Message: "volume V: another machine is also using its address X",
		Meaning: "a machine outside the cluster was assigned the volume's address. " +
			"The leader keeps the address and announces it again whenever the other machine claims it, " +
			"but clients may briefly reach that machine and stall",
		Action: "find that machine by the reported MAC address and remove the volume's address from it",
	},
	{
		Code: codeFull, Severity: api.SeverityDown, find: volumeFull,
		Message: "volume V: clients cannot write because the disk of node X is full",
		Meaning: "a copy's disk is down to the volume's reserve, or a write was refused and there has been no room " +
			"since. Every copy must store what clients write, " +
			"so the volume cannot grow. Other programs may have used the space. Reading and removing go on. " +
			"So does overwriting, until it needs space that the reserve no longer has: it then waits. " +
			"Volumes on the same disks share one alert. " +
			"It says so if the full disk is a [fast part](volumes.md#free-space-with-a-fast-part)",
		Action: "delete the snapshot that the alert names, free space on that disk (`du -x` shows what is using " +
			"it), or enlarge it. If `holdfast explain` suggests it, run `systemctl stop holdfast` there so that " +
			"clients can write again immediately",
	},
	{
		Code: "requests-slow", Severity: api.SeverityAttention, find: requestsSlow,
		Message: "volume V: clients have repeatedly waited for up to N",
		Meaning: "more than once in the last 20 seconds, requests took 2 seconds or more, queues included. " +
			"The alert names the scarce resource if there is evidence: CPU, memory, disk or network",
		Action: "add [that resource](../how-to/troubleshoot.md#find-the-scarce-resource), or limit the clients that " +
			"`holdfast top` shows",
	},
	{
		Code: "cpu-short", Severity: api.SeverityAttention,
		find:    severeShortage(api.ResourceCPU, "is short of CPU or is being paused"),
		Message: "node X is short of CPU or is being paused",
		Meaning: "in the last 20 seconds, it was stalled half of the time, or three times for about a second. " +
			"Requests and failovers take longer",
		Action: "raise its CPU limit if it is throttled, and check its CPU credits or its host if there is steal " +
			"time. Otherwise look for other programs, and for snapshots or migrations of its machine",
	},
	{
		Code: "memory-short", Severity: api.SeverityAttention,
		find:    memoryShort,
		Message: "node X is short of memory",
		Meaning: "less than 5 % and less than 256 MiB of its memory are left, so the kernel may kill it. " +
			"Alternatively, it stalls while the kernel reclaims memory, or has less than the minimum for its volumes",
		Action: "raise its memory limit, add memory, or stop other programs on its machine",
	},
	{
		Code: "one-copy", Severity: api.SeverityRisk, find: oneCopy,
		Message: "volume V: the latest data is on only one disk",
		Meaning: "one of the two copies is lost or out of date, so new writes are stored on only one disk",
		Action:  "leave the named node running, and bring back or replace the other node",
	},
	{
		Code: "pair-alone", Severity: api.SeverityRisk, Fault: api.FaultPairAlone,
		Text: "node $node is running without node $peer",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(
				start("Bring node "+fault.Peer+" back", fault.Peer),
				wait(" and let it catch up before you restart node "+fault.Node),
			)
		},
		Message: "node X is running without node Y",
		Meaning: "the other node of the pair was fenced or stopped",
		Action:  "bring Y back; it catches up automatically",
	},
	{
		Code: "pair-unready", Severity: api.SeverityRisk, Fault: api.FaultPairUnready,
		Text:   "node $node could not continue if node $peer failed",
		Remedy: fixCauseOfFault, NamesCause: true,
		Detail:  "$detail",
		Message: "node X could not continue if node Y failed",
		Meaning: "X cannot use the fencing device or has not caught up yet",
		Action:  "fix the reported cause. The device is retried every minute",
	},
	{
		Code: "single-copy", Severity: api.SeverityRisk, find: singleCopy,
		Message: "volume V: it has one copy instead of N",
		Meaning: "if that disk fails, the volume is lost",
		Action: "give the other nodes the volume's disk if the alert says that they lack it. " +
			"Otherwise add a data node or, if you want only one copy, run `holdfast volume set main --copies 1`",
	},
	{
		Code: "no-witness", Severity: api.SeverityRisk, find: noWitness,
		Message: "volume V: it has two copies and no witness",
		Meaning: "the volume stops if either copy is lost",
		Action: "add a witness, a third node or [fencing " +
			"devices](../failover-groups/set-up-fencing.md#two-machines-without-a-witness)",
	},
	{
		Code: "node-returned", Severity: api.SeverityRisk, Fault: api.FaultReturned,
		Text: "node $peer, which was removed by `holdfast recover`, is running again at $detail",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return stop("Stop holdfast there immediately, because it may be serving clients", fault.Peer)
		},
		Detail: "Back up any data that only it has (`holdfast backup run VOLUME --repository DIR --as-is`), " +
			"and rejoin it with an empty data directory",
		Message: "node X, which was removed by `holdfast recover`, is running again",
		Meaning: "it still has the old cluster configuration. If most of the removed nodes are up, " +
			"they serve clients at the same addresses",
		Action: "stop holdfast there immediately. Save any data that only it has, and rejoin it as a new node (see " +
			"[recovery](../how-to/recover.md#a-lost-node-has-returned-after-a-recovery))",
	},
	{
		Code: "replica-ahead", Severity: api.SeverityRisk, find: replicaAhead,
		Message: "volume V: the copy on node X has acknowledged data that the other copies are missing",
		Meaning: "so many other nodes were rolled back, from machine images or copies of their directories, " +
			"that they continued without noticing the missing data. " +
			"This copy is left untouched and does not participate",
		Action: "back it up on that node (`holdfast backup run main --repository DIR --as-is`), " +
			"restore the backup as another volume, and copy over the missing data. " +
			"Then rebuild the copy with `holdfast volume check main --repair --wrong NODE`",
	},
	{
		Code: "replica-rolled-back", Severity: api.SeverityReduced, find: rolledBack,
		Message: "volume V: the copy on node X was rolled back",
		Meaning: "an image of its machine or an old copy of its directory was restored. " +
			"It is missing data that it acknowledged later, so its vote does not count",
		Action: "nothing if the volume is being served, because the other nodes send the missing data. " +
			"Otherwise start the listed nodes, because one of them may hold the only copy of the latest data",
	},
	{
		Code: "data-lost", Severity: api.SeverityRisk, find: dataLost,
		Message: "volume V: no copy that responds is intact for parts of Y",
		Meaning: "blocks of the named files fail their checksums, and no other copy could supply them. " +
			"Clients get an I/O error for those blocks only",
		Action: "start any node that is down. Otherwise restore the files from a backup, " +
			"overwrite the damaged parts, or delete the files; the alert then clears by itself. Check the disks",
	},
	{
		Code: "disk-failed", Severity: api.SeverityAttention, find: diskFailed,
		Message: "disk Y of node X has failed or is missing",
		Meaning: "a named disk or a fast part refused a write, is not mounted, or is not the disk that the node " +
			"used before. The node's other disks are not affected",
		Action: "check the mount and the kernel log (`dmesg`). The node uses a missing disk as soon as it is " +
			"mounted. After a failure, run `holdfast node disk add Y` there, " +
			"or [replace the disk](../guide/replace-a-dead-disk.md)",
	},
	{
		Code: "replica-damaged", Severity: api.SeverityReduced, find: replicaDamaged,
		Message: "volume V: the copy on node X is damaged or cannot be opened",
		Meaning: "its disk did not return the data that was written, unless the message gives another reason. " +
			"If the files are older than the node's later promises, they went missing, the node continued without " +
			"them, and they have now reappeared. " +
			"If the files belong to another member, they come from another node or cluster, " +
			"or from before the copy was rebuilt",
		Action: "check the disk. A copy with damaged metadata or a damaged log is [rebuilt " +
			"automatically](../how-to/verify-data.md#a-copy-is-damaged), at most once a week and not during a move. " +
			"In other cases, if the newer files still exist, for example hidden under a mount point, " +
			"stop holdfast and put them back. Otherwise rebuild the copy with the command in the alert",
	},
	{
		Code: "replica-files-gone", Severity: api.SeverityReduced, find: replicaFilesGone,
		Message: "volume V: the files of the copy on X were missing at startup",
		Meaning: "as when the files of most copies are missing, but only one copy is affected and the volume is " +
			"still served",
		Action: "nothing if the alert clears; otherwise rebuild the copy with the command in the alert. " +
			"Do not put the old files back, because they are missing the copy's later promises and the node " +
			"rejects them",
	},
	{
		Code: "foreign-address", Severity: api.SeverityAttention, Fault: api.FaultForeign, Benign: true,
		Text: "other nodes expect node $node at $detail, but its machine does not have that address",
		Remedy: func(_ string, fault *api.Fault) remedy {
			setPeer := holdfast("node", "set", fault.Node, "--peer", "ADDRESS").fillIn("ADDRESS")
			return join(
				checkNetwork("Assign that address to the machine", fault.Node),
				run(", or run ", setPeer.on(fault.Node)).when(api.IfWanted),
				prose(" there"),
			)
		},
		Message: "other nodes expect node X at Y, but its machine does not have that address",
		Meaning: "the machine's address has changed, or the node was set up with the wrong address. " +
			"The other nodes can reach it only while it can connect to them",
		Action: "assign that address to the machine, " +
			"or [configure the node](../how-to/move-to-another-network.md) with its actual address",
	},
	{
		Code: "exhausted", Severity: api.SeverityAttention, Fault: api.FaultExhausted,
		Text: "node $node is out of file descriptors or kernel memory, so its storage is stalled",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(
				other("Raise LimitNOFILE in the systemd unit or the sysctl fs.file-max", fault.Node).when(api.IfWanted),
				checkLoad(", or free memory", fault.Node),
			)
		},
		Message: "node X is out of file descriptors or kernel memory",
		Meaning: "its copies stall as they would on a slow disk, and other nodes take over its volumes. " +
			"No data is damaged",
		Action: "raise LimitNOFILE in the systemd unit or the sysctl fs.file-max, or free memory",
	},
	{
		Code: codeDiskFull, Severity: api.SeverityAttention, Fault: api.FaultDiskFull,
		Text: "the disk of node $node is full, and its writes are waiting",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return freeSpace("Free space on it, or enlarge it", fault.Node)
		},
		Detail:  "It holds $detail",
		Message: "the disk of node X is full, and its writes are waiting",
		Meaning: "another program has taken the last byte or inode, or a quota of the host refuses Holdfast's " +
			"writes. The node's copies fall behind while the others continue",
		Action: "free space on that disk (`du -x` shows what is using it). The node then catches up by itself",
	},
	{
		Code: "disk-hangs", Severity: api.SeverityAttention, After: stallGrace, find: diskHangs,
		Message: "the disk of node X is not responding",
		Meaning: "writes to the disk do not complete, and other nodes take over the node's volumes",
		Action:  "check the disk and the kernel log (`dmesg`) on that node. Its copies fall behind in the meantime",
	},
	{
		Code: "disk-slow", Severity: api.SeverityAttention, Fault: api.FaultDiskSlow, Benign: true,
		Text: "the disk of node $node is slow (a write takes $detail)",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return checkDisk(
				"Check for other load on the disk and for a failing disk or controller (`dmesg`, `smartctl`)",
				fault.Node)
		},
		Message: "the disk of node X is slow",
		Meaning: "each write takes 200 ms or more. Other nodes take over its volumes if they can. " +
			"Clients are affected if too few other copies are faster",
		Action: "check for other load on the disk and for a failing disk or controller (`dmesg`, `smartctl`)",
	},
	{
		Code: "scrub-slow", Severity: api.SeverityAttention, find: scrubSlow, Benign: true,
		Message: "volume V: the scrub on node X cannot finish before the next is due",
		Meaning: "at its speed so far, a pass takes more than 14 days, so damage stays unnoticed for longer",
		Action:  "[raise `scrub_rate`](../how-to/verify-data.md#change-the-pace), or take load off the disk",
	},
	{
		Code: "job-off", Severity: api.SeverityAttention, Fault: api.FaultJobOff,
		Text: "$setting has crashed twice, and is turned off on node $node",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(
				run("Run ", holdfast("doctor", "report").on(fault.Node)),
				other(" there, then delete "+fault.Detail+" to turn it on again", fault.Node),
			)
		},
		Message: "X has crashed twice, and is turned off on node Y",
		Meaning: "a background job, such as a backup or the scrub, has panicked or used up the node's memory twice. " +
			"The volume is served without it",
		Action: "check the node's memory, report the bug, " +
			"and [turn the job on again](../how-to/troubleshoot.md#turn-a-crashed-job-on-again)",
	},
	{
		Code: api.AlertCrowded, Severity: api.SeverityAttention, Fault: api.FaultCrowded, Benign: true,
		Text: "node $node has $detail, so failover may be slow",
		Remedy: func(_ string, _ *api.Fault) remedy {
			return other("Spread the volumes over more nodes, or merge them into one volume with several exports").
				when(api.IfWanted)
		},
		Message: "node X has N volumes, but can handle only M",
		Meaning: "each volume uses some CPU time even when idle, and a failure creates work for all volumes at the " +
			"same time, so clients may then wait a long time",
		Action: "spread the volumes over more nodes, or merge some of them into one volume with several exports",
	},
	{
		Code: "keys-exposed", Severity: api.SeverityAttention, Fault: api.FaultKeysExposed,
		Text: "the kernel's NFS server on node $node lets its clients read the cluster's keys",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(
				other("Turn that server off or move the data directory to a file system of its own", fault.Node),
				run(", then run ", holdfast("cert", "rotate")).when(api.IfWanted),
			)
		},
		Detail:  "That server exports $detail from the file system that has the node's data directory",
		Message: "the kernel's NFS server on node X lets its clients read the cluster's keys",
		Meaning: "that server exports a part of the file system that has the node's data directory. Its clients " +
			"can leave the export, read the keys, and act as the cluster's administrators",
		Action: "turn that server off permanently, or " +
			"[move the data directory](../migration/migrate-an-nfs-server.md#if-a-nodes-keys-are-exposed). " +
			"Then [replace the keys](../how-to/replace-the-keys.md), unless you trust all of its clients",
	},
	{
		Code: "v3-locks-elsewhere", Severity: api.SeverityAttention, Fault: api.FaultLockers,
		Text: "the kernel of node $node runs its own copy of $detail for NFSv3, which breaks NFSv3 locking",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return other("Stop that machine's own NFSv3 mounts, NFS server and `rpc-statd`", fault.Node).
				when(api.IfWanted)
		},
		Detail:  "Locking is affected while this node is the leader. Mounts with `nolock` or version 4 are harmless",
		Message: "the kernel of node X runs its own copy of the lock manager for NFSv3",
		Meaning: "rpcbind is running there and lists one port per service. " +
			"The kernel has registered the lock service because the machine mounts NFSv3 or serves NFS, " +
			"so NFSv3 clients cannot lock files while X is the leader. " +
			"If the status monitor is affected instead, the locks of restarted clients are not released",
		Action: "unmount the machine's NFSv3 mounts, or mount them with `nolock` or version 4. " +
			"Stop its NFS server and `rpc-statd`",
	},
	{
		Code: "cannot-serve", Severity: api.SeverityAttention, After: stallGrace, find: cannotServe,
		Message: "volume V: node X cannot serve its clients",
		Meaning: "its port is in use or it has no network path to the clients, so it does not take over the volume",
		Action:  "fix the reported cause, and run `holdfast doctor` on that node",
	},
	{
		Code: "clients-silent", Severity: api.SeverityAttention, Fault: api.FaultClientsSilent,
		Text: "it has left node $node because nothing arrived there from the clients at $detail",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return checkNetwork("Check the firewalls and NAT gateways between those clients and node "+fault.Node,
				fault.Node)
		},
		Message: "volume V: it has left node X because nothing arrived there from the clients at Y",
		Meaning: "those machines respond, but their connections fell silent. The fault may be at either end. " +
			"If they do not reach the next leader either, the alert ends after a minute, and X is no longer avoided",
		Action: "if those clients still hang, check their firewall or NAT gateway. Otherwise check the firewall of X",
	},
	{
		Code:     "large-packets-lost",
		Severity: api.SeverityAttention,
		Fault:    api.FaultLargeLost,
		Link:     true,
		Benign:   true,
		Text:     "large packets are being lost between nodes $node and $peer",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return checkNetwork("Set the same MTU on their interfaces and on the switch between them",
				fault.Node, fault.Peer)
		},
		Message: "large packets are being lost between nodes X and Y",
		Meaning: "a switch or tunnel between them has a smaller MTU than their interfaces",
		Action: "set the same MTU on both nodes' interfaces and on the switch. " +
			"`tracepath` finds the largest size that gets through",
	},
	{
		Code: "packets-lost", Severity: api.SeverityAttention, Fault: api.FaultLossy, Link: true, Benign: true,
		Text: "$percent% of packets are being lost between nodes $node and $peer",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return checkNetwork("Check the cable and the port counters (`ip -s link`)", fault.Node, fault.Peer)
		},
		Message: "N% of packets are being lost between nodes X and Y",
		Meaning: "a cable or port is faulty, or a link is overloaded. Writes wait for retransmissions",
		Action:  "check `ip -s link` on both nodes, and the switch's counters",
	},
	{
		Code: "no-link", Severity: api.SeverityAttention, After: unreachableGrace, find: noLink, Benign: true,
		Message: "nodes X and Y cannot reach each other",
		Meaning: "both nodes are responding, but the network between them is down",
		Action:  "check the network between them. Meanwhile, volumes are led by the best-connected node",
	},
	{
		Code:     "one-link",
		Severity: api.SeverityAttention,
		After:    unreachableGrace,
		Fault:    api.FaultOneLink,
		Link:     true,
		Benign:   true,
		Text:     "node $node reaches node $peer over only one of two links",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return checkNetwork("Check both networks between them", fault.Node, fault.Peer)
		},
		Detail:  "no response at $detail",
		Message: "node X reaches node Y over only one of two links",
		Meaning: "the node has a second address, but one of its two addresses does not respond. " +
			"The other link carries all traffic between them",
		Action: "check the network to the reported address, and that the node listens on it",
	},
	{
		Code: "names-unanswered", Severity: api.SeverityAttention, After: dnsGrace, Fault: api.FaultNames,
		Text: "the name server of node $node is not responding, so clients allowed by a new host name must wait",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(
				other("Check the name server", fault.Node),
				other(", or allow clients by address").when(api.IfWanted),
			)
		},
		Message: "volume V: the name server of node X is not responding",
		Meaning: "an export's client list contains host names, and their last known addresses are used. " +
			"Clients whose access depends on a name that has never been resolved must wait. " +
			"Other clients are unaffected",
		Action: "check `/etc/resolv.conf` on that node and the name server, or allow clients by address",
	},
	{
		Code: "audit-loss", Severity: api.SeverityAttention, find: auditLoss,
		Message: "volume V: its audit log has lost recent records",
		Meaning: "the log or its disk was full, so records younger than `audit_days` were deleted or omitted. " +
			"They were those of the users who had the most, and the alert names them. " +
			"A user may be trying to erase evidence",
		Action: "see what that user is doing (`holdfast audit VOLUME --user UID`). " +
			"If it is ordinary work, raise `audit_size` or lower `audit_days`. " +
			"The alert ends then, or a day after the last loss",
	},
	{
		Code: "client-refused", Severity: api.SeverityAttention, Fault: api.FaultClientRefused, DetectedByLeader: true,
		Text: "client $setting holds locks, but is being refused",
		Remedy: func(_ string, _ *api.Fault) remedy {
			return other("Restore its access, or stop the programs that use the volume there")
		},
		Detail:  "The cause: $detail",
		Message: "volume V: client X holds locks, but is being refused",
		Meaning: "the client's Kerberos ticket or TLS certificate is no longer accepted, or an export no longer " +
			"admits it. It cannot release the locks concerned. The alert ends a minute after the last refusal",
		Action: "do what `holdfast explain` says about the cause. If the client is meant to stay out of " +
			"all of the volume's exports, run `holdfast clients release VOLUME CLIENT`",
	},
	{
		Code: "tls-expiry", Severity: api.SeverityAttention, Fault: api.FaultTLSExpiry, DetectedByLeader: true,
		Text: "$detail",
		Remedy: func(name string, _ *api.Fault) remedy {
			return join(
				run("Renew it with ", holdfast("volume", "keys", "set", name)),
				run(" or, for a client, ", holdfast("cert", "add", "NAME", "--nfs").fillIn("NAME")),
			).when(api.IfWanted)
		},
		Detail:  "Clients cannot reconnect with an expired certificate, so they would hang at the next failover",
		Message: "volume V: its TLS certificate expires on DATE",
		Meaning: "the certificate that you gave the volume, or that of a connected client, " +
			"has expired or expires within 30 days or a quarter of its lifetime. " +
			"Open connections continue, but clients cannot reconnect after a failover",
		Action: "renew the volume's certificate (`holdfast volume keys set VOLUME`) or the client's " +
			"(`holdfast cert add NAME --nfs`). The alert for a client ends when the client reconnects, " +
			"as after `holdfast move`",
	},
	{
		Code:             "names-unknown",
		Severity:         api.SeverityAttention,
		After:            dnsGrace,
		Fault:            api.FaultUnknownHosts,
		DetectedByLeader: true,
		Text:             "its exports allow $detail, but node $node cannot resolve that name",
		Remedy: func(name string, fault *api.Fault) remedy {
			return join(
				run("Check the client lists (", holdfast("export", "list", name)),
				other(") and the name server", fault.Node),
			)
		},
		Message: "volume V: its exports allow X, but node Y cannot resolve that name",
		Meaning: "a client list contains a host name that does not exist or cannot be resolved on that node. " +
			"The name matches no client, and while the name server is failing, clients whose access might depend on " +
			"the name must wait",
		Action: "check the client lists (`holdfast export list`) for mistakes and check the name server, " +
			"or allow clients by address",
	},
	{
		Code: "client-path", Severity: api.SeverityAttention, Fault: api.FaultClientPath, DetectedByLeader: true,
		Text: "clients may stall because their traffic to node $node is being lost",
		Remedy: func(name string, fault *api.Fault) remedy {
			return join(other(fixCause, fault.Node), moveRemedy(name))
		},
		NamesCause: true,
		Detail:     "$detail",
		Message:    "volume V: clients may stall",
		Meaning: "a firewall, a missing route, a wrong MTU or packet loss is affecting clients, " +
			"although other nodes may get responses. Another node takes over if it has better connectivity",
		Action: "check the leader's firewall, routes, MTU and switch port, " +
			"or try another node with `holdfast move main`",
	},
	{
		Code: "not-in-effect", Severity: api.SeverityAttention, After: retryGrace, Fault: api.FaultNotInEffect,
		Text:   "$unmet$where",
		Remedy: fixCauseOfFault, NamesCause: true,
		Detail:  "$detail",
		Message: "X is not in effect",
		Meaning: "the setting was accepted but cannot be applied, for example because an export's path is a " +
			"symbolic link. For `copies`, the alert says that the volume has fewer copies than configured",
		Action: "fix the reported cause, or revert the setting",
	},
	{
		Code:             "must-answer",
		Severity:         api.SeverityAttention,
		After:            dnsGrace,
		Fault:            api.FaultMustAnswer,
		DetectedByLeader: true,
		Text: "its leader, node $node, cannot reach $detail (`--must-answer`), " +
			"and neither can any other node",
		Remedy: func(name string, _ *api.Fault) remedy {
			choose := holdfast("volume", "set", name, "--must-answer", "IP").fillIn("IP")
			return join(other("Check that the host is up"), run(", or choose another with ", choose).when(api.IfWanted))
		},
		Message: "volume V: its leader, node X, cannot reach Y",
		Meaning: "an address given with `--must-answer` is not responding, so it cannot be used to choose the node " +
			"that clients can reach",
		Action: "check that the machine is up and the address is correct. " +
			"To change it, run `holdfast volume set main --must-answer 10.0.0.1`",
	},
	{
		Code: codeNearlyFull, Severity: api.SeverityAttention, find: disksAt(api.SpaceNearlyFull), Benign: true,
		Message: "the disk of node X is nearly full",
		Meaning: "the disk is 90 % full, in bytes or [inodes](volumes.md#inodes), or the free space above the " +
			"volume's reserve is smaller than the reserve itself. When it is used up, the volume cannot grow. " +
			"The alert ends at 88 %",
		Action: "delete the snapshot that the alert names, remove files, or enlarge the file system that holds " +
			"`/var/lib/holdfast` on that node, or the disk or fast part that the alert names. " +
			"Or [move the volume to a larger disk](../guide/get-more-space.md)",
	},
	{
		Code: codeSizeLimit, Severity: api.SeverityAttention, find: sizeLimit, Benign: true,
		Message: "volume V: it has used N % of its size",
		Meaning: "files and snapshots take 90 % or more of the volume's `size`. " +
			"From the first refused write, the severity is DOWN, and clients can only remove and " +
			"[overwrite](volumes.md#overwriting-on-a-full-volume). The alert ends at 88 %",
		Action: "delete the snapshot that the alert names, remove files, " +
			"or run `holdfast volume set VOLUME --size SIZE`",
	},
	{
		Code: codeSpaceLow, Severity: api.SeverityAttention, find: spaceLow, Benign: true,
		Message: "the disk of node X is N % full",
		Meaning: "a volume's disk is 80 % full, in bytes or [inodes](volumes.md#inodes), or the volume has used " +
			"80 % of its `size`. The alert ends at 78 %",
		Action: "`holdfast explain` says what holds the space. " +
			"Remove some of it, or [get more space](../guide/get-more-space.md)",
	},
	{
		Code: api.AlertDiskFilling, Severity: api.SeverityAttention, find: diskFilling, Benign: true,
		Message: "Y of node X will be full in about N days",
		Meaning: "at its [recent growth](../guide/monitor.md#see-when-space-runs-out), a disk or a fast part " +
			"reaches its reserve within three weeks. The alert ends once that takes more than five",
		Action: "remove files or snapshots, or [get more space](../guide/get-more-space.md)",
	},
	{
		Code: api.AlertVolumeFilling, Severity: api.SeverityAttention, find: volumeFilling, Benign: true,
		Message: "volume V: it will reach its size in about N days",
		Meaning: "at its [recent growth](../guide/monitor.md#see-when-space-runs-out), the volume reaches its " +
			"`size` within three weeks. The alert ends once that takes more than five",
		Action: "remove files or snapshots, or run `holdfast volume set VOLUME --size SIZE`",
	},
	{
		Code: "export-stalled", Severity: api.SeverityAttention, find: exportStalled,
		Message: "volume V: an operation on X is unfinished",
		Meaning: "a rollback or a clone is running or cannot continue, usually for lack of space, " +
			"or a restore is running or has failed. The export's clients wait until it is complete",
		Action: "fix the reported cause. A rollback or a clone then continues by itself, and an interrupted restore " +
			"must be repeated",
	},
	{
		Code: "copy-interrupted", Severity: api.SeverityAttention, find: copyInterrupted, Benign: true,
		Message: "volume V: the last pass of the copy from the old server was interrupted",
		Meaning: "`holdfast switch copy` was stopped or has failed, and no pass is running. " +
			"The old server still has all files",
		Action: "run the command again. It keeps what has been copied",
	},
	{
		Code: "export-quota", Severity: api.SeverityAttention, find: exportQuota, Benign: true,
		Message: "volume V: export X has used N % of its quota",
		Meaning: "the export has used 90 % or more of its bytes or files. Once the quota is used up, clients get " +
			"ENOSPC. " +
			"The ten fullest exports of a volume are reported",
		Action: "remove files (`holdfast quota list VOLUME PATH` shows who owns them), or raise the quota",
	},
	{
		Code: "owner-quota", Severity: api.SeverityAttention, find: ownerQuota, Benign: true,
		Message: "in X has used N % of its quota",
		Meaning: "a user or Unix group has used 90 % or more of its bytes or files. At 100 %, it gets EDQUOT. " +
			"The ten fullest in a volume are reported",
		Action: "ask the user to remove files, " +
			"or raise the quota with `holdfast quota set VOLUME PATH --user ID --size SIZE`",
	},
	{
		Code: "snapshots-failing", Severity: api.SeverityAttention, find: scheduleFailed, Benign: true,
		Message: "volume V: the snapshot schedule of X is failing",
		Meaning: "for over a minute, a scheduled snapshot could not be taken or an old one not be deleted. " +
			"Existing snapshots are kept",
		Action: "fix the reported cause, such as a full disk or a clock that jumps",
	},
	{
		Code: "export-extent", Severity: api.SeverityAttention, find: exportProblem, Benign: true,
		Message: "volume V: the snapshots and quotas of X do not cover the same files as its export",
		Meaning: "an export was added inside another or removed from it, and snapshots keep the files from " +
			"being reassigned",
		Action: "follow the reported advice: revert the change, or delete those snapshots",
	},
	{
		Code: codeNoSpace, Severity: api.SeverityAttention, Fault: api.FaultNoSpace, Benign: true,
		Text: "node $node has too little disk space for a copy",
		Remedy: func(name string, fault *api.Fault) remedy {
			return join(
				freeSpace("Free space there, enlarge its disk", fault.Node),
				run(", or place the copy on another node (", placeCommand(name)).when(api.IfWanted),
				prose(")"),
			)
		},
		Detail:  "$detail",
		Message: "volume V: node X has too little disk space for a copy",
		Meaning: "the node's disk is too small or too full for the copy assigned to it",
		Action:  "free space on that node, enlarge its disk, or place the copy on another node",
	},
	{
		Code: "replica-silent", Severity: api.SeverityReduced, find: replicaSilent,
		Lateness: true,
		Message:  "volume V: node X is not responding to the leader",
		Meaning:  "the leader cannot reach that copy, and no other alert explains why",
		Action: "run `systemctl status holdfast` and `journalctl -u holdfast` on that node. " +
			"If its disk is lost, [replace it](../guide/respond-to-a-failure.md#a-node-or-its-system-disk-is-lost)",
	},
	{
		Code: "replica-behind", Severity: api.SeverityReduced, After: redundancy.MaxLag, find: replicaBehind,
		Lateness: true,
		Message:  "volume V: the copy on node X is N behind",
		Meaning:  "the copy is catching up, or its disk or network is too slow for the write load",
		Action:   "nothing if it catches up; the status table shows the progress",
	},
	{
		Code: "replica-coming", Severity: api.SeverityReduced, find: replicaReceiving,
		Message: "volume V: node X is receiving its copy",
		Meaning: "the copy is new or is being rebuilt",
		Action:  "nothing; the status table shows the progress",
	},
	{
		Code: "few-copies", Severity: api.SeverityReduced, find: fewCopies,
		Message: "volume V: it has N copies instead of M",
		Meaning: "there are fewer data nodes than configured copies",
		Action:  "add a data node, or reduce the number of copies with `holdfast volume set main --copies 1`",
	},
	{
		Code: "volume-weak", Severity: api.SeverityReduced, find: volumeWeak,
		Message: "volume V: it is missing a copy",
		Meaning: "its members are changing, or a copy is not in sync yet",
		Action:  "nothing if the alert clears; `holdfast volume show main` shows details",
	},
	{
		Code: codeTakeover, Severity: api.SeverityAttention, find: volumeTakeover, Local: true,
		Message: "volume V: its leader is changing, so clients are briefly paused",
		Meaning: "its leader failed or is handing over, and another node is taking over",
		Action:  "nothing; check again shortly",
	},
	{
		Code: codeLeaderUnseen, Severity: api.SeverityAttention, find: leaderUnreachable, Local: true,
		Lateness: true,
		Message:  "volume V: this node cannot reach its leader, node X",
		Meaning:  "the queried node cannot reach the leader, but other nodes can",
		Action:   "query another node, and check the network between the two nodes",
	},
	{
		Code: "group-unsettled", Severity: api.SeverityAttention, find: groupUnsettled, Local: true,
		Message: "failover group X is starting on node Y",
		Meaning: "it is not known to be running. Similar messages say that it is stopping or waiting for a node, " +
			"its node is not responding, or the cluster's leader is unreachable",
		Action: "check again shortly; `holdfast explain web` shows details",
	},
	{
		Code:              codeNoQuorum,
		Severity:          api.SeverityAttention,
		After:             leaderlessGrace,
		AllowsForElection: true,
		find:              noQuorum,
		Lateness:          true,
		Message:           "the configuration cannot be changed",
		Meaning: "the cluster has no leader because too few nodes, including the witness, are up and connected. " +
			"Volumes that have their own majority are still served",
		Action: "start the listed nodes and check the network between them",
	},
	{
		Code: "group-unmanaged", Severity: api.SeverityAttention, find: groupUnmanaged, Benign: true,
		Message: "failover group X is unmanaged",
		Meaning: "its resources are left as they are for maintenance. " +
			"Nothing is restarted, and the group does not fail over",
		Action: "run `holdfast group set web --unmanaged=false` when you have finished",
	},
	{
		Code: "group-unguarded", Severity: api.SeverityAttention, find: groupUnguarded,
		Message: "failover group X has no watchdog on node Y",
		Meaning: "if that machine fails, the cluster cannot determine whether it is still using the group's storage. " +
			"The group then starts elsewhere only after an administrator confirms that the machine is off",
		Action: "run `modprobe softdog` on that node and add `softdog` to `/etc/modules`, " +
			"then run `holdfast move web`",
	},
	{
		Code: "group-fence", Severity: api.SeverityAttention, find: groupFence,
		Message: "no other node can use the fencing device of node X",
		Meaning: "if that machine fails, its failover groups start elsewhere only after its watchdog is certain to " +
			"have reset it, or an administrator confirms that it is off",
		Action: "check the reported cause, or reconfigure the device with " +
			"`holdfast node set a --fence 'AGENT NAME=VALUE...'`. The device is retried every minute",
	},
	{
		Code: "address-unverified", Severity: api.SeverityAttention, After: retryGrace, find: addressUnverified,
		Message: "the address of X cannot be verified, and may not follow a failover",
		Meaning: "the address led to the right node when last checked, but its agent is failing now, " +
			"holdfast-groups.service is not running, or another machine keeps taking the address",
		Action: "run `holdfast doctor` on that node, and check `journalctl -u holdfast-groups`",
	},
	{
		Code: "group-failed", Severity: api.SeverityAttention, find: groupFailed, Benign: true,
		Message: "failover group X failed on node Y",
		Meaning: "a resource or monitor failed there in the last ten minutes. " +
			"After two restarts, the group moves and avoids that node for ten minutes",
		Action: "fix the reported cause, then run `holdfast group retry web` or wait",
	},
	{
		Code: "group-alone", Severity: api.SeverityAttention, After: groupMoveGrace, find: groupSingleNode,
		Message: "failover group X can run only on node Y",
		Meaning: "the other nodes are not responding, their holdfast-groups.service is not running, " +
			"or the group has failed on them",
		Action: "fix the reported cause on another of its nodes",
	},
	{
		Code: "node-silent", Severity: api.SeverityAttention, find: nodeSilent, Benign: true,
		Message: "node X is not responding",
		Meaning: "the node is off, unreachable or very slow, or its service is down. " +
			"Replacing it is suggested only after no node has had a connection to it for a minute. " +
			"The alert is as severe as the effect on the volumes that it names",
		Action: "run `systemctl status holdfast` and `journalctl -u holdfast` on that node. " +
			"If its disk is lost, [replace it](../guide/respond-to-a-failure.md#a-node-or-its-system-disk-is-lost)",
	},
	{
		Code: "node-behind", Severity: api.SeverityAttention, find: nodeBehind, After: MaxSettingsLag,
		AllowsForElection: true, Lateness: true,
		Message: "node X lacks the cluster's current settings",
		Meaning: "the node is running, but does not receive or cannot store the changes to the configuration, " +
			"the users and the certificates. It refuses changes, and hands over the volumes that it leads. " +
			"A volume that no other node can take over keeps its previous settings meanwhile",
		Action: "check the disk of its data directory, and its network to the other nodes",
	},
	{
		Code: "notify-failed", Severity: api.SeverityAttention, Fault: api.FaultNotify, Benign: true,
		Text: "notifications cannot be delivered to channel $setting",
		Remedy: func(_ string, fault *api.Fault) remedy {
			return join(other(fixCause), run(", then run ", holdfast("alert", "test", fault.Setting)))
		},
		NamesCause: true,
		Detail:     "$detail",
		Message:    "notifications cannot be delivered to channel X",
		Meaning:    "three attempts in a row have failed. They continue, at least every five minutes",
		Action: "run `holdfast alert test`, which shows the reason for each node, " +
			"and [correct the channel](../guide/monitor.md#get-notified-of-alerts)",
	},
	{
		Code: "clocks-differ", Severity: api.SeverityAttention, find: clocksDiffer, Benign: true,
		Message: "the clock of node X is N ahead",
		Meaning: "it is not synchronized with the same time servers as the other nodes. " +
			"With three or more nodes, the message identifies the wrong clock",
		Action: "check `chronyc sources` or `timedatectl` on that node",
	},
	{
		Code: "backup-old", Severity: api.SeverityAttention, find: eachVolume(backupOld), Benign: true,
		Message: "volume V: backup job X has no recent backup",
		Meaning: "the job's newest complete backup is older than its `max_age`, although no attempt has failed",
		Action:  "see its progress in `holdfast backup list`",
	},
	{
		Code: "backup-failed", Severity: api.SeverityAttention, find: eachVolume(backupFailed), Benign: true,
		Message: "volume V: backup job X has failed",
		Meaning: "its last attempt ended with the reported error, and is retried at least every five minutes. " +
			"If the job \"has a damaged repository\", either its newest backup is damaged and the next scheduled one " +
			"is a full one, or backups are missing and the job has stopped",
		Action: "fix the reported cause. After damage or a loss, run `holdfast backup run VOLUME --full`",
	},
	{
		Code: "job-unready", Severity: api.SeverityAttention, After: unreadyGrace, find: eachVolume(jobUnready),
		Benign:  true,
		Message: "volume V: node X could not run backup job Y",
		Meaning: "the job or mirror has not failed, but would if that node ran it now. Every node that may lead " +
			"[checks that](backups-and-mirrors.md#how-nodes-check-a-job), also one that has just joined",
		Action: "fix the reported cause on that node, which checks again every minute",
	},
	{
		Code: "mirror-lag", Severity: api.SeverityAttention, find: eachVolume(mirrorLag), Benign: true,
		Message: "volume V: the mirror of X is lagging",
		Meaning: "the newest snapshot that both clusters have is older than the mirror's `max_lag`. " +
			"Losing the writable side would lose the changes since then",
		Action: "see `holdfast mirror list` in the writable cluster. " +
			"If that is lost, [promote this side](../how-to/mirror-an-export.md#after-the-loss-of-a-site)",
	},
	{
		Code: "mirror-failed", Severity: api.SeverityAttention, find: eachVolume(mirrorFailed), Benign: true,
		Message: "volume V: the mirror of X cannot send its changes",
		Meaning: "the other cluster is unreachable or refuses them, for example because its side was promoted or has " +
			"reached its quota. A side that has no room reports that too",
		Action: "fix the reported cause. " +
			"If both sides are writable, " +
			"[reverse the mirror](../how-to/mirror-an-export.md#when-the-lost-site-returns)",
	},
	{
		Code: "two-voters", Severity: api.SeverityAttention, find: twoVoters, Benign: true,
		Message: "only two nodes can vote",
		Meaning: "if either node fails, the configuration cannot be changed",
		Action:  "add a third data node or a witness",
	},
	{
		Code: "certificate-expiring", Severity: api.SeverityAttention, find: certificateExpiring, Benign: true,
		Message: "the certificate of node X expires on DATE and has not been renewed",
		Meaning: "nodes renew their certificates automatically when a third of the lifetime remains, " +
			"but this node has not",
		Action: "start the node and make sure that it can reach a data node",
	},
	{
		Code: "authority-expiring", Severity: api.SeverityAttention, find: authorityExpiring, Benign: true,
		Message: "the cluster's certificate authority expires on DATE",
		Meaning: "less than a year of its 20 years is left. Afterward, the nodes cannot connect to each other",
		Action: "[replace the keys](../how-to/replace-the-keys.md) with `holdfast cert rotate`. " +
			"If it has expired already, set the clocks of all nodes back until that is done",
	},
	{
		Code: "rotation-unfinished", Severity: api.SeverityAttention, find: rotationUnfinished, Benign: true,
		Message: "certificates, passwords and tokens from before DATE are still accepted",
		Meaning: "the cluster's keys were replaced, and the users of the old ones are given time to change over",
		Action:  "replace what `holdfast cert rotate --dry-run` lists, then run `holdfast cert rotate --finish`",
	},
	{
		Code: "clients-refused", Severity: api.SeverityAttention, find: clientsRefused,
		Message: "volume V: clients at X were refused N times",
		Meaning: "they have reached the per-volume or per-address limit on the named resource (connections, " +
			"sessions, opens or locks)",
		Action: "check what is running on those clients. [`client_state`](configuration.md#volumes) in the cluster " +
			"file allows more state, and [`limits.connections`](limits.md#clients) allows more connections",
	},
	{
		Code: "duplicate-client-name", Severity: api.SeverityAttention, find: duplicateClientOwners,
		Message: "volume V: clients at X and Y use the same name",
		Meaning: "the server sees them as one machine. While it can reach the first, mounts from the others wait. " +
			"If it cannot distinguish them, for example behind a shared address, each destroys the other's sessions, " +
			"opens and locks, and applications get errors",
		Action: "give each machine a [unique name](../guide/mount.md#give-each-client-a-unique-name)",
	},
	{
		Code: "stray-volumes", Severity: api.SeverityAttention, Fault: api.FaultStray, Benign: true,
		Text: "unknown volumes were found on a failover group's storage on node $node",
		Remedy: func(_ string, fault *api.Fault) remedy {
			release := holdfast("volume", "release", "NAME", "TO", "--from", "DIR").fillIn("NAME", "TO", "DIR")
			return join(
				run("Retrieve their files with ", release.on(fault.Node)),
				other(", or delete them", fault.Node),
			).when(api.IfWanted)
		},
		Detail: "$detail. To retrieve their files, stop the group, mount its disk, " +
			"and run `holdfast volume release NAME TO --from DIR` for each, where DIR is the group's volume directory",
		Message: "unknown volumes were found on a failover group's storage on node X",
		Meaning: "the cluster was recovered from a state that does not include them. " +
			"They are neither served nor deleted",
		Action: "retrieve their files with `holdfast volume release NAME TO --from DIR`, " +
			"or delete their directories if you do not need them",
	},
	{
		Code: "leftover-files", Severity: api.SeverityAttention, Fault: api.FaultLeftover, Benign: true,
		Text: "node $node cannot clean up the files of a deleted or released volume",
		Remedy: func(_ string, fault *api.Fault) remedy {
			release := holdfast("volume", "release", "VOLUME", "DIR").fillIn("VOLUME", "DIR")
			return join(other(fixCause, fault.Node), run(", then repeat any pending ", release).when(api.IfWanted))
		},
		NamesCause: true,
		Detail:     "$detail",
		Message:    "node X cannot clean up the files of a deleted or released volume",
		Meaning:    "their directory on a group's storage cannot be moved. The node keeps retrying",
		Action:     "fix the reported cause, then repeat any pending `holdfast volume release VOLUME DIR`",
	},
	{
		Code: "copies-kept", Severity: api.SeverityAttention, Fault: api.FaultKept, Benign: true,
		Text: "node $node has unused old copies in $detail",
		Remedy: func(_ string, fault *api.Fault) remedy {
			check := run(" once ", holdfast("volume", "check", "VOLUME").fillIn("VOLUME"))
			deletion := ask(api.ActionDeleteKept, "Delete the contents of that directory", fault.Node)
			return join(deletion.when(api.IfWanted).after(check), prose(" has passed and no file is missing"))
		},
		Message: "node X has unused old copies",
		Meaning: "a copy was rebuilt, or a volume was recovered without it. " +
			"The old files are kept in case that was a mistake",
		Action: "delete the contents of the reported directory once `holdfast volume check VOLUME` has passed and " +
			"no file is missing",
	},
	{
		Code: "standby", Severity: api.SeverityAttention, find: standby, Benign: true,
		Message: "node X is in standby",
		Meaning: "an administrator enabled it",
		Action:  "run `holdfast unstandby X` when you have finished",
	},
	{
		Code: "maintenance", Severity: api.SeverityAttention, find: maintenance, Benign: true,
		Message: "the cluster is in maintenance mode",
		Meaning: "an administrator enabled it",
		Action:  "run `holdfast node maintenance off` when you have finished",
	},
}
