package alert

import (
	"time"

	"holdfast/internal/admin/api"
)

// How long something may be so before it is an alarm.
const (
	// takeover is how long a volume may be without a leader: another is elected meanwhile.
	takeover = 2 * time.Second
	// stalled is how long requests may wait at a leader.
	stalled = time.Second
	// unreached is how long a volume's address may be unanswered, or not where it should be.
	unreached = 2 * time.Second
	// Late is how far a replica may be behind before it does not count as one that is in sync.
	Late = 5 * time.Second
	// retried is how long a node may try in vain to put a setting into effect.
	retried = 3 * time.Second
	// unnamed is how long a name server may be silent.
	unnamed = 10 * time.Second
	// groupMoves is how long a failover group may be between two nodes.
	groupMoves = 30 * time.Second
	// leaderless is how long the cluster's own group may be without a leader.
	leaderless = 3 * time.Second
)

// Codes that the verdict asks for.
const (
	codeTakeover     = "volume-takeover"
	codeLeaderUnseen = "leader-unseen"
	codeShared       = "address-shared"
	codeFull         = "volume-full"
	codeShutOut      = "shut-out"
	codeUnanswered   = "address-unanswered"
)

// CodeCrowded is of nodes with too many volumes. Who makes volumes is told of it at once.
const CodeCrowded = "crowded"

// rules are all kinds of alerts. Of those that are equally severe, the first come first.
var rules = []Rule{
	{
		Code: "node-removed", Severity: api.SeverityRemoved, find: nodeRemoved, Here: true,
		Says:  "node X was removed from the cluster, or its certificate was revoked",
		Means: "the node that you asked no longer belongs to the cluster",
		Do:    "stop it, and delete its data folder if nothing there is needed; or let it join anew",
	},
	{
		Code: "cluster-unheard", Severity: api.SeverityCutOff, find: clusterUnheard, Here: true,
		Says:  "node X has not heard from the cluster yet",
		Means: "it has just joined, or the others cannot reach it at the address that it gave them, so it knows of no volume yet",
		Do:    "ask again in a moment. If it stays so, look at its `peer_address` and the network between the nodes",
	},
	{
		Code: "clock-wrong", Severity: api.SeverityCutOff, find: clockWrong, Here: true,
		Says:  "this node's clock is wrong",
		Means: "the clock of the node that you asked is months ahead or behind, so it and the others take each other's certificates for expired",
		Do:    "set the clock: the nodes then find each other by themselves. Do not delete a data folder before that",
	},
	{
		Code: "own-certificate-ended", Severity: api.SeverityAttention, find: ownCertificateEnded, Here: true,
		Says:  "the certificate of this node expired on DATE by its own clock",
		Means: "a clock is wrong, or the node was away for longer than its certificate lasts",
		Do:    "compare `date` here and on another node, and set the clock that is wrong. If both are right, look at the log; if the node is a witness, replace it",
	},
	{
		Code: "certificate-ended", Severity: api.SeverityAttention, find: certificateEnded, Here: true,
		Says:  "the certificate of node X expired on DATE by this node's clock",
		Means: "as above, for another node",
		Do:    "as above",
	},
	{
		Code: "certificate-refused", Severity: api.SeverityAttention, find: certificateRefused, Here: true,
		Says:  "node X refuses this node's certificate",
		Means: "this node was given up by `holdfast recover` or removed, or a clock is months ahead or behind. The node that you asked cannot tell which. Nodes that were given up together may serve old data at the volumes' addresses",
		Do:    "run `holdfast status` on X. If it does not list this node, stop holdfast here at once: [two of three](#two-of-three). Otherwise compare `date` on both, and set the clock that is wrong. Do not delete a data folder before that",
	},
	{
		Code: "node-alone", Severity: api.SeverityCutOff, find: nodeAlone, Here: true,
		Says:  "node X cannot reach any other node, since DATE",
		Means: "its network is cut, or all the others are down. It cannot tell which, so it does not know whether volumes are served",
		Do:    "ask another node. If none answers, start them: a volume needs a majority of its nodes. If they are gone for good: [recover](#two-of-three)",
	},
	{
		Code: "pair-split", Severity: api.SeverityDown, find: pairSplit,
		Says:  "nodes X and Y HAVE BOTH GONE ON ALONE",
		Means: "a fencing device or a person said that a machine was off, and it was not. The two keep their data apart",
		Do:    "choose one, and save the other's volumes: [two machines](pair.md#if-both-have-gone-on)",
	},
	{
		Code: "pair-waits", Severity: api.SeverityDown, find: pairWaits,
		Says:  "node X was alone before it started, and waits for node Y",
		Means: "of [two nodes](pair.md), one that has just started does not know what happened meanwhile",
		Do:    "start Y; or, if it is certainly off: `holdfast node confirm-off b`",
	},
	{
		Code: "pair-behind", Severity: api.SeverityDown, find: pairBehind,
		Says:  "node X does not go on alone: node Y may have newer data",
		Means: "X has not caught up with Y since it started, or since it was fenced. Y may be serving",
		Do:    "ask Y, or start it. If it is lost for good: `holdfast recover`",
	},
	{
		Code: codeFencing, Severity: api.SeverityDown, find: pairFencing, Here: true,
		Says:  "node X is fencing node Y, which has been silent since DATE",
		Means: "X waits for its turn, or for the fencing device to confirm. Then it goes on alone",
		Do:    "wait. If the device hangs and Y is certainly off: `holdfast node confirm-off b`",
	},
	{
		Code: "pair-stuck", Severity: api.SeverityDown, find: pairStuck,
		Says:  "node X cannot fence node Y, which is silent",
		Means: "the fencing device does not answer, for example because it has lost its power with the machine",
		Do:    "go and look. If Y is certainly off: `holdfast node confirm-off b`",
	},
	{
		Code: "files-gone", Severity: api.SeverityDown, After: takeover, find: filesGone,
		Says:  "volume V: THE FILES OF MOST COPIES ARE MISSING",
		Means: "when the nodes that it names started, the volume's files were not there. What was acknowledged may be gone with them, so no node starts with an empty volume",
		Do:    "stop holdfast on these nodes, mount the disks or move the folders back, and start it again. When most of its nodes have their files, the volume goes on where it was. See [two of three](#two-of-three)",
	},
	{
		Code: "newest-data-away", Severity: api.SeverityDown, After: takeover, find: newestDataAway,
		Says:  "volume V: no node serves it, and its clients wait. Only node X may have the newest data",
		Means: "the other copy was lost or behind when X was lost, or may have been",
		Do:    "start X. Only if its disk is lost for good: `holdfast recover main` goes on with the older copy",
	},
	{
		Code: "volume-down", Severity: api.SeverityDown, After: takeover, find: volumeDown,
		Says:  "volume V: no node serves it, and its clients wait",
		Means: "too few of the volume's nodes are up, or they do not reach each other",
		Do:    "start the nodes that it names, and look at the network between them. Nothing is lost. If they are gone for good: [recover](#two-of-three)",
	},
	{
		Code: "requests-wait", Severity: api.SeverityDown, After: stalled, find: requestsWait,
		Says:  "volume V: its leader, node X, has answered no request",
		Means: "the leader runs but gets nothing done, for example because its disk hangs, and no other node could take over",
		Do:    "look at the disk of that node, and find out why the other copies are not in sync; `holdfast move` once one is",
	},
	{
		Code: "address-lost", Severity: api.SeverityDown, After: unreached, find: addressLost,
		Says:  "volume V: clients cannot reach its leader, node X, at Y",
		Means: "the leader could not take the address Y, or its network is cut off there: another machine had it first, or a device is missing or down. No other node is better off",
		Do:    "mend what it names; run `holdfast doctor` on that node",
	},
	{
		Code: codeUnanswered, Severity: api.SeverityDown, After: unreached, find: addressUnanswered,
		Says:  "volume V: its address X does not answer",
		Means: "other nodes try the address as clients do, and get no answer: the fault is a cable, a switch port, a VLAN or a firewall between clients and the leader",
		Do:    "look at the cables, switches and firewalls between clients and the leader; `holdfast move` tries another node",
	},
	{
		Code: "failover-stopped", Severity: api.SeverityDown, After: groupMoves, find: groupStopped,
		Says:  "failover group X does not run",
		Means: "it has failed on all its nodes, cannot be stopped where it was, or takes long. Or its last node is silent, and may still run it",
		Do:    "mend what it names; `holdfast group show web` tells what happened. After mending a failure: `holdfast group retry web`",
	},
	{
		Code: codeShutOut, Severity: api.SeverityAttention, After: retried, find: eachSetting(api.FaultShutOut, shutOut),
		Says:  "new clients cannot connect to X on node Y",
		Means: "another program has the port, the machine does not have the address, or the node is out of connections or file descriptors. Clients that are connected may still be served",
		Do:    "fix the cause that it names; the node keeps trying",
	},
	{
		Code: codeShared, Severity: api.SeverityAttention, find: addressShared,
		Says:  "volume V: another machine also has its address X",
		Means: "a machine that is not a node was given the volume's address. The leader keeps the address, and says so on the network each time that the other machine claims it. But clients may reach that machine for a moment, and wait",
		Do:    "find that machine by the link address (MAC) that is named, and take the volume's address from it",
	},
	{
		Code: codeFull, Severity: api.SeverityAttention, find: volumeFull,
		Says:  "volume V: clients cannot write, because the disk of node X is full",
		Means: "a copy has less free space than the volume's reserve. All copies have to store what clients write, so nothing may grow. Other programs may have taken the space",
		Do:    "free space on that disk (`du -x` shows what takes it), or enlarge it. If it says that the others go on, `systemctl stop holdfast` there lets clients write at once",
	},
	{
		Code: "one-copy", Severity: api.SeverityRisk, find: oneCopy,
		Says:  "volume V: THE NEWEST DATA IS ON ONE DISK ONLY",
		Means: "one of two copies is lost or behind; what is written now is on one disk only",
		Do:    "do not touch the node that it names; bring the other back, or replace it",
	},
	{
		Code: "pair-alone", Severity: api.SeverityRisk, find: pairAlone,
		Says:  "node X goes on without node Y",
		Means: "the other one of two nodes was fenced or stopped",
		Do:    "bring Y back; it catches up by itself",
	},
	{
		Code: "pair-unready", Severity: api.SeverityRisk, find: pairUnready,
		Says:  "node X could not go on if node Y were lost",
		Means: "it cannot use the fencing device, or has not caught up yet",
		Do:    "mend what it names. A device is tried again every minute",
	},
	{
		Code: "single-copy", Severity: api.SeverityRisk, find: singleCopy,
		Says:  "volume V: it has one copy instead of N",
		Means: "losing one disk loses the volume",
		Do:    "add a data node; or, if you want only one copy: `holdfast volume set main --copies 1`",
	},
	{
		Code: "no-witness", Severity: api.SeverityRisk, find: noWitness,
		Says:  "volume V: it has two copies and no witness",
		Means: "losing either copy stops it",
		Do:    "add a witness or a third node, or [fencing devices](pair.md)",
	},
	{
		Code: "node-returned", Severity: api.SeverityRisk, find: returned,
		Says:  "node X, which was removed by `holdfast recover`, IS RUNNING AGAIN",
		Means: "it still knows the cluster as it was. If most of the nodes that were given up are up, they serve clients at the same addresses",
		Do:    "stop holdfast there at once. Save what only it has, and let it join anew: [two of three](#two-of-three)",
	},
	{
		Code: "replica-ahead", Severity: api.SeverityRisk, find: hasMore,
		Says:  "volume V: the copy on node X HAS ACKNOWLEDGED DATA THAT THE OTHERS LACK",
		Means: "so many other nodes were set back to an earlier state, by snapshots of their machines or copies of their folders, that they went on without knowing what was missing. This copy is left as it is, and takes no part",
		Do:    "save it there (`holdfast backup main FILE --as-is`), restore that as another volume, and copy what is missing. Then have the copy made anew with the command that it names",
	},
	{
		Code: "replica-set-back", Severity: api.SeverityReduced, find: wasSetBack,
		Says:  "volume V: the copy on node X was set back to an earlier state",
		Means: "a snapshot of its machine, or an old copy of its folder, was put in place. It lacks what it has acknowledged since, so its vote does not count",
		Do:    "nothing, if the volume is served: the others give it what it lacks. Otherwise start the nodes that it names: one of them may alone have the newest data",
	},
	{
		Code: "replica-damaged", Severity: api.SeverityReduced, find: replicaDamaged,
		Says: "volume V: the copy on node X is damaged or cannot be opened",
		Means: "its disk did not return what was written. The message may give another reason. *Its files are older than what it has promised since*: the files were gone, the node went on without them, and now they have turned up. " +
			"*Its files are another member's*: they are from another node or cluster, or from before the copy was made anew",
		Do: "look at the disk. If the newer files still exist, for example hidden under a mount, stop holdfast and put them back. Otherwise have the copy made anew with the command that it names",
	},
	{
		Code: "replica-files-gone", Severity: api.SeverityReduced, find: replicaFilesGone,
		Says:  "volume V: the files of the copy on X were missing when it started",
		Means: "as when the files of most copies are gone, but only one copy is affected; the others serve",
		Do:    "nothing, if it goes away by itself; otherwise have the copy made anew with the command that it names. Do not put the old files back: they lack what the copy has promised since, and the node refuses them",
	},
	{
		Code: "foreign-address", Severity: api.SeverityAttention, find: foreignAddress, Benign: true,
		Says:  "other nodes look for node X at Y, but its machine does not have that address",
		Means: "the machine has a new address, or the node was given a wrong one when it was formed. The others reach it only as long as it reaches them",
		Do:    "give the machine that address, or [tell the node](#nodes-come-and-go) the one that it has",
	},
	{
		Code: "exhausted", Severity: api.SeverityAttention, find: exhausted,
		Says:  "node X is out of file descriptors or kernel memory",
		Means: "its copies wait as for a slow disk, and another node leads what this one led. No data is damaged",
		Do:    "raise LimitNOFILE in the systemd unit or the sysctl fs.file-max, or free memory",
	},
	{
		Code: "disk-hangs", Severity: api.SeverityAttention, After: stalled, find: diskHangs,
		Says:  "the disk of node X hangs",
		Means: "writes to it do not finish; another node leads what this one led",
		Do:    "look at the disk and the kernel's log there (`dmesg`). The copies on it fall behind meanwhile",
	},
	{
		Code: "disk-slow", Severity: api.SeverityAttention, find: diskSlow, Benign: true,
		Says:  "the disk of node X is slow",
		Means: "each write takes a fifth of a second or more. Other nodes lead its volumes if they can. Clients notice if too few other copies are faster",
		Do:    "see what else uses the disk, and whether it or its controller fails (`dmesg`, `smartctl`)",
	},
	{
		Code: CodeCrowded, Severity: api.SeverityAttention, find: crowded, Benign: true,
		Says:  "node X has N volumes, but can handle only M",
		Means: "each volume takes some processor time even when nothing happens, and a failure makes work for all at once: clients may then wait for long",
		Do:    "spread the volumes over more nodes, or turn some of them into exports of one volume",
	},
	{
		Code: "v3-locks-elsewhere", Severity: api.SeverityAttention, find: lockersElsewhere,
		Says: "the kernel of node X runs the lock manager of NFSv3 itself",
		Means: "rpcbind runs there, and names one port for each service. The machine's kernel has taken the one for locks, because it mounts NFSv3 or serves NFS: while X leads, NFSv3 clients cannot lock files. " +
			"If it is the status monitor that is taken, the locks of clients that have restarted stay",
		Do: "unmount what the machine mounts over NFSv3, or mount it with `nolock` or version 4; stop its NFS server, and `rpc-statd`",
	},
	{
		Code: "cannot-serve", Severity: api.SeverityAttention, After: stalled, find: cannotServe,
		Says:  "volume V: node X cannot serve its clients",
		Means: "its port is taken, or it has no network to clients, so it does not take over the volume",
		Do:    "mend what it names; run `holdfast doctor` on that node",
	},
	{
		Code: "large-packets-lost", Severity: api.SeverityAttention, find: largeLost, Benign: true,
		Says:  "large packets are lost between nodes X and Y",
		Means: "a switch or a tunnel between them takes smaller packets than their interfaces send",
		Do:    "set the same MTU on the interfaces of both and on the switch; `holdfast doctor` finds out which size passes",
	},
	{
		Code: "packets-lost", Severity: api.SeverityAttention, find: lossy, Benign: true,
		Says:  "N % of the packets are lost between nodes X and Y",
		Means: "a bad cable or port, or an overloaded link; writes wait until the packets are sent again",
		Do:    "look at `ip -s link` on both, and at the counters of the switch",
	},
	{
		Code: "one-way", Severity: api.SeverityAttention, find: oneWay, Benign: true,
		Says:  "packets from node X do not reach node Y",
		Means: "the network between them works in one direction only: a firewall, a route or half a fibre",
		Do:    "compare the routes and the firewall rules of both; look at the cable",
	},
	{
		Code: "no-link", Severity: api.SeverityAttention, After: unreached, find: noLink, Benign: true,
		Says:  "nodes X and Y cannot reach each other",
		Means: "both answer, but the network between them is cut",
		Do:    "look at the network between them; volumes are led by a node that reaches most others",
	},
	{
		Code: "names-unanswered", Severity: api.SeverityAttention, After: unnamed, find: namesUnanswered,
		Says:  "volume V: the name server of node X does not answer",
		Means: "an export's client list has host names. Their last addresses count. Clients wait if their rights follow from a name that never had an answer; others notice nothing",
		Do:    "look at `/etc/resolv.conf` there, and at the name server; or let clients in by address",
	},
	{
		Code: "names-unknown", Severity: api.SeverityAttention, After: unnamed, find: unknownNames,
		Says:  "volume V: its exports allow X, but node Y cannot resolve that name",
		Means: "a client list has a host name that does not exist, or that cannot be looked up there. It lets nobody in, and while the name server fails, clients wait whose rights would follow from it",
		Do:    "look for a mistake in the client lists (`holdfast export list`), and at the name server; or let clients in by address",
	},
	{
		Code: "client-path", Severity: api.SeverityAttention, find: clientPath,
		Says:  "volume V: clients may wait",
		Means: "a firewall, a missing route, a wrong MTU or lost packets hinder clients, though other nodes may get answers. Another node takes over if it is better placed",
		Do:    "look at the firewall, the routes, the MTU and the switch port of the leader; `holdfast move main` tries another node",
	},
	{
		Code: "not-in-effect", Severity: api.SeverityAttention, After: retried, find: eachSetting(api.FaultNotInEffect, notInEffect),
		Says:  "X is not in effect",
		Means: "the setting was accepted, but something keeps it from working. For example, the path of an export is a symbolic link",
		Do:    "fix the cause that it names, or take the setting back",
	},
	{
		Code: "must-answer", Severity: api.SeverityAttention, After: unnamed, find: mustAnswer,
		Says:  "volume V: its leader, node X, cannot reach Y",
		Means: "nobody answers at an address that `--must-answer` names, so it does not help to find the node that clients reach",
		Do:    "check whether that machine is up, and whether the address is right: `holdfast volume set main --must-answer 10.0.0.1`",
	},
	{
		Code: "nearly-full", Severity: api.SeverityAttention, find: nearlyFull, Benign: true,
		Says:  "volume V: the disk of node X is nearly full",
		Means: "the space left above the volume's reserve is less than the reserve itself. When it is used up, growth is refused",
		Do:    "remove files, or enlarge the file system of `/var/lib/holdfast` there",
	},
	{
		Code: "no-room", Severity: api.SeverityAttention, find: noRoom, Benign: true,
		Says:  "volume V: node X has too little disk space for a copy",
		Means: "the disk of that node is too small, or too full, for the copy that it should get",
		Do:    "free space there, enlarge the disk, or let another node keep the copy",
	},
	{
		Code: "replica-silent", Severity: api.SeverityReduced, find: replicaSilent,
		Says:  "volume V: node X does not answer its leader",
		Means: "it is off, cut off, or its service is down: its copy falls behind",
		Do:    "`systemctl status holdfast` and `journalctl -u holdfast` there; if its disk is gone, [replace it](#a-disk-or-a-whole-machine)",
	},
	{
		Code: "replica-behind", Severity: api.SeverityReduced, After: Late, find: replicaBehind,
		Says:  "volume V: the copy on node X is N behind",
		Means: "it is catching up, or its disk or network is too slow for what is written",
		Do:    "nothing, if that ends: the progress is in the table",
	},
	{
		Code: "replica-coming", Severity: api.SeverityReduced, find: replicaComing,
		Says:  "volume V: node X is receiving its copy",
		Means: "it is new there, or is being made anew",
		Do:    "nothing: the progress is in the table",
	},
	{
		Code: "few-copies", Severity: api.SeverityReduced, find: fewCopies,
		Says:  "volume V: it has N copies instead of M",
		Means: "there are fewer data nodes than copies wanted",
		Do:    "add a data node, or ask for fewer copies: `holdfast volume set main --copies 1`",
	},
	{
		Code: "volume-weak", Severity: api.SeverityReduced, find: volumeWeak,
		Says:  "volume V: it lacks a copy",
		Means: "its members are changing, or a copy is not in sync yet",
		Do:    "nothing, if it goes away by itself; `holdfast volume show main` has more",
	},
	{
		Code: codeTakeover, Severity: api.SeverityAttention, find: volumeTakeover, Here: true,
		Says:  "volume V: its leader is changing, and its clients wait for a moment",
		Means: "its leader was lost or is moving, and another takes over",
		Do:    "nothing: ask again",
	},
	{
		Code: codeLeaderUnseen, Severity: api.SeverityAttention, find: leaderUnseen, Here: true,
		Says:  "volume V: this node cannot reach its leader, node X",
		Means: "the node that you asked does not reach the leader; others do",
		Do:    "ask another node; look at the network between the two",
	},
	{
		Code: "failover-unsettled", Severity: api.SeverityAttention, find: groupUnsettled, Here: true,
		Says:  "failover group X is not known to run",
		Means: "it is starting or moving, its node is silent, or the cluster's leader cannot be asked",
		Do:    "ask again; `holdfast group show web` has more",
	},
	{
		Code: "group-down", Severity: api.SeverityAttention, After: leaderless, find: groupDown,
		Says:  "the configuration cannot be changed",
		Means: "the cluster's own group has no leader: too few nodes, witness included, are up and reach each other. Volumes that have their own majority are served",
		Do:    "start the nodes that it names, and look at the network between them",
	},
	{
		Code: "failover-unguarded", Severity: api.SeverityAttention, find: groupUnguarded,
		Says:  "failover group X has no watchdog on node Y",
		Means: "if that machine is lost, nobody can know whether it still uses the group's storage. The group then starts elsewhere only when a person has confirmed that the machine is off",
		Do:    "`modprobe softdog` there, and add `softdog` to `/etc/modules`; then `holdfast group move web`",
	},
	{
		Code: "failover-fence", Severity: api.SeverityAttention, find: groupFence,
		Says:  "no other node can use the fencing device of node X",
		Means: "if that machine is lost, its failover groups start elsewhere only when its watchdog must have reset it, or a person has confirmed that it is off",
		Do:    "look at what it names; `holdfast node fence a AGENT NAME=VALUE...` sets the device anew. It is tried again every minute",
	},
	{
		Code: "failover-failed", Severity: api.SeverityAttention, find: groupFailed, Benign: true,
		Says:  "failover group X has failed on node Y",
		Means: "a resource or a monitor has failed there in the last ten minutes. After two restarts the group moves, and keeps away from that node for ten minutes",
		Do:    "mend what it names; then `holdfast group retry web`, or wait",
	},
	{
		Code: "failover-alone", Severity: api.SeverityAttention, After: groupMoves, find: groupAlone,
		Says:  "failover group X can run only on node Y",
		Means: "the others do not answer, their holdfast-groups.service does not run, or the group has failed there",
		Do:    "`holdfast group plan web --without a` says why",
	},
	{
		Code: "node-silent", Severity: api.SeverityAttention, find: nodeSilent, Benign: true,
		Says:  "node X does not answer",
		Means: "it is off, cut off, or its service is down",
		Do:    "`systemctl status holdfast` and `journalctl -u holdfast` there; if its disk is gone, [replace it](#a-disk-or-a-whole-machine)",
	},
	{
		Code: "clocks-differ", Severity: api.SeverityAttention, find: clocksDiffer, Benign: true,
		Says:  "the clock of node X is N ahead",
		Means: "it does not keep the time of the same time servers. With three clocks or more, the message says whose is wrong",
		Do:    "look at `chronyc sources` or `timedatectl` there",
	},
	{
		Code: "two-voters", Severity: api.SeverityAttention, find: twoVoters, Benign: true,
		Says:  "only two nodes can vote",
		Means: "if either is lost, nothing can be configured",
		Do:    "add a third data node, or a witness",
	},
	{
		Code: "certificate-ends", Severity: api.SeverityAttention, find: certificateEnds, Benign: true,
		Says:  "the certificate of node X expires on DATE and was not renewed",
		Means: "nodes renew their certificates by themselves when a third of the time is left; this one has not",
		Do:    "start the node, where it reaches a data node",
	},
	{
		Code: "clients-refused", Severity: api.SeverityAttention, find: clientsRefused,
		Says:  "volume V: clients at X were refused N times",
		Means: "they hold more of what it names (connections, sessions, opens, locks) than a volume or one address may have",
		Do:    "look at what runs there; `holdfast volume set main --client-state` gives more room, and [`limits.connections`](#limits) lets more connect",
	},
	{
		Code: "clients-alike", Severity: api.SeverityAttention, find: clientsAlike,
		Says:  "volume V: clients at X and Y use the same name",
		Means: "to the server they are one machine. While it reaches the first, the others wait when they mount. Where it cannot tell them apart, as behind one address, each ends the sessions, opens and locks of the other, and programs get errors",
		Do:    "give each machine a [name of its own](#machines-of-one-name)",
	},
	{
		Code: "stray-volumes", Severity: api.SeverityAttention, find: strayVolumes, Benign: true,
		Says:  "volumes that the cluster does not know are on the storage of group X",
		Means: "the cluster was recovered from a state that lacks them. They are neither served nor deleted",
		Do:    "`holdfast volume release --from` gets their files out. If nobody needs them, delete their folders",
	},
	{
		Code: "leftover-files", Severity: api.SeverityAttention, find: leftoverFiles, Benign: true,
		Says:  "node X cannot put away the files of a deleted or released volume",
		Means: "their folder on a group's storage cannot be moved. The node keeps trying",
		Do:    "mend what it names, and repeat `holdfast volume release` if that was waiting",
	},
	{
		Code: "copies-kept", Severity: api.SeverityAttention, find: copyKept, Benign: true,
		Says:  "node X keeps old copies that nobody uses",
		Means: "a copy was made anew, or a volume was recovered without it. Its files are kept, in case that was wrong",
		Do:    "when nobody needs them, delete what is in the folder that it names",
	},
	{
		Code: "near-limit", Severity: api.SeverityAttention, find: nearLimit, Benign: true,
		Says:  "volume V: it has nearly reached its size limit",
		Means: "95 % of the volume's size is used",
		Do:    "`holdfast volume resize main +100GiB`, or remove files",
	},
	{
		Code: "standby", Severity: api.SeverityAttention, find: standby, Benign: true,
		Says:  "node X is in standby",
		Means: "somebody put it there",
		Do:    "when the work is done: `holdfast unstandby X`",
	},
	{
		Code: "maintenance", Severity: api.SeverityAttention, find: maintenance, Benign: true,
		Says:  "the cluster is in maintenance",
		Means: "as above",
		Do:    "when the work is done: `holdfast maintenance off`",
	},
}
