package alert

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
)

// healthy returns a cluster with data nodes a, b and c and witness w, as reported by a. Volume main
// has three copies, and volume db has two copies and the witness.
func healthy() *api.Status {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.Local)
	status := &api.Status{
		Node:          "a",
		ID:            1,
		Role:          "data",
		Time:          now,
		ClusterLeader: "b",
		NewestEvent:   now.Add(-time.Hour),
		Data:          "/var/lib/holdfast",
		Quorum:        api.Quorum{Majority: 3},
	}

	for i, name := range []string{"a", "b", "c", "w"} {
		node := api.NodeStatus{
			Name:    name,
			ID:      uint64(i + 1),
			Role:    string(cluster.RoleData),
			State:   api.NodeAnswers,
			Peer:    name + ":7420",
			Expires: now.AddDate(0, 6, 0),
		}
		switch name {
		case "a":
			node.State = api.NodeSelf
		case "w":
			node.Role = string(cluster.RoleWitness)
		}

		status.Nodes = append(status.Nodes, node)
		status.Quorum.Voters = append(status.Quorum.Voters, api.VoterStatus{Node: name, ID: node.ID, State: node.State})
	}

	status.Volumes = []api.VolumeStatus{volume("main", 3, "a", "b", "c"), volume("db", 2, "a", "b", "w")}
	return status
}

// volume returns a healthy volume led by its first member.
func volume(name string, copies int, members ...string) api.VolumeStatus {
	status := api.VolumeStatus{
		Name:    name,
		ID:      1,
		Role:    "leader",
		Leader:  members[0],
		Serving: true,
		Safety:  api.SafetyFull,
		Copies:  copies,
		Members: members,
	}
	for i, member := range members {
		status.Replicas = append(status.Replicas, api.ReplicaStatus{
			Node:    member,
			ID:      uint64(i + 1),
			Active:  true,
			InSync:  member != "w",
			Witness: member == "w",
		})
	}
	return status
}

// silence marks the named nodes as unresponsive.
func silence(s *api.Status, names ...string) {
	for i := range s.Nodes {
		if slices.Contains(names, s.Nodes[i].Name) {
			s.Nodes[i].State = api.NodeSilent
			s.Quorum.Voters[i].State = api.NodeSilent
			s.Nodes[i].AbsentFor = time.Hour
		}
	}
}

// leaderlessFor leaves the first volume without a leader for d.
func leaderlessFor(s *api.Status, d time.Duration) {
	v := &s.Volumes[0]
	v.Role = "follower"
	v.Leader = ""
	v.Serving = false
	v.Safety = api.SafetyDown
	v.Replicas = nil
	v.UnservedFor = d
}

// state sets the states of nodes b, c and w, and leaves the cluster without a leader.
func state(s *api.Status, states ...api.NodeState) {
	for i, state := range states {
		s.Nodes[i+1].State = state
	}
	s.ClusterLeader = ""
}

// pairFault returns a change that makes node a report a fault of its pair with node b.
func pairFault(kind api.FaultKind) func(s *api.Status) {
	return func(s *api.Status) {
		s.Nodes[0].Faults = []api.Fault{{Kind: kind, Node: "a", Peer: "b", Detail: "why"}}
	}
}

// volumeFault returns a change that gives the first volume a fault.
func volumeFault(f api.Fault) func(s *api.Status) {
	return func(s *api.Status) { s.Volumes[0].Faults = []api.Fault{f} }
}

// summary returns a change that sets the dataset summary of the first volume.
func summary(d api.DatasetSummary) func(s *api.Status) {
	return func(s *api.Status) { s.Volumes[0].Datasets = &d }
}

// usedOf fills the first volume to a percentage of its size.
func usedOf(percent uint64, reclaim *api.Reclaim) func(s *api.Status) {
	return func(s *api.Status) {
		v := &s.Volumes[0]
		v.UsedBytes = percent << 30
		v.SizeBytes = 100 << 30
		v.Datasets = &api.DatasetSummary{Reclaim: reclaim}
	}
}

// examples gives, for each rule, a status that raises the alert and a near miss that does not.
var examples = []struct {
	code    string
	is, not func(s *api.Status)
	text    string // substring of the alert and its detail, with $ for the end
}{
	{
		"node-removed",
		func(s *api.Status) { s.Revoked = true },
		func(s *api.Status) { state(s, api.NodeRefuses, api.NodeSilent, api.NodeSilent) },
		"node a was removed",
	},
	{"not-contacted", func(s *api.Status) {
		s.Nodes = nil
		s.Volumes = nil
		s.ClusterLeader = ""
	}, func(s *api.Status) { s.Volumes = nil }, "`peer_address`"},
	{"clock-wrong",
		func(s *api.Status) {
			state(s, api.NodeRefuses, api.NodeRefuses, api.NodeSilent)
			s.NewestEvent = s.Time.AddDate(9, 0, 0)
		},
		func(s *api.Status) { s.NewestEvent = s.Time.AddDate(9, 0, 0) }, "it reads 2026-07-01 12:00:00"},
	{"own-certificate-expired",
		func(s *api.Status) {
			s.Nodes[0].Expires = s.Time.AddDate(0, 0, -1)
			state(s, api.NodeRefuses)
		},
		func(s *api.Status) { state(s, api.NodeRefuses) }, "is rejected by b"},
	{"certificate-expired",
		func(s *api.Status) {
			s.Nodes[1].Expires = s.Time.AddDate(0, 0, -1)
			state(s, api.NodeExpired)
		},
		func(s *api.Status) { s.Nodes[1].Expires = s.Time.AddDate(0, 0, -1) }, "2026-06-30"},
	{
		"certificate-refused",
		func(s *api.Status) { state(s, api.NodeRefuses) },
		func(s *api.Status) { silence(s, "b") },
		"stop holdfast here",
	},
	{"node-alone",
		func(s *api.Status) {
			silence(s, "b", "c", "w")
			s.ClusterLeader = ""
			s.Quorum.Leaderless = time.Hour
		},
		func(s *api.Status) { silence(s, "b", "c", "w") }, "since 2026-07-01 11:00:00"},
	{"pair-split", pairFault(api.FaultPairSplit), nil, "--as-is"},
	{"pair-waits", pairFault(api.FaultPairWaits), nil, "confirm-off b"},
	{"pair-behind", func(s *api.Status) {
		pairFault(api.FaultPairBehind)(s)
		silence(s, "b")
	}, nil, "Start node b"},
	{"pair-fencing", pairFault(api.FaultPairFencing), nil, "the path to why"},
	{"pair-stuck", pairFault(api.FaultPairStuck), nil, "confirm-off b"},
	{"pair-alone", pairFault(api.FaultPairAlone), nil, "Bring node b back"},
	{"pair-unready", pairFault(api.FaultPairUnready), nil, "why"},
	{"files-gone",
		func(s *api.Status) {
			leaderlessFor(s, time.Minute)
			s.Volumes[0].Faults = []api.Fault{
				{Kind: api.FaultFilesGone, Node: "a"},
				{Kind: api.FaultFilesGone, Node: "c"},
			}
		},
		func(s *api.Status) { leaderlessFor(s, time.Minute) }, "volumes/v-1"},
	{"newest-data-away",
		func(s *api.Status) {
			s.Volumes = s.Volumes[1:]
			leaderlessFor(s, time.Minute)
			silence(s, "b")
		},
		func(s *api.Status) {
			s.Volumes = s.Volumes[1:]
			leaderlessFor(s, time.Minute)
			silence(s, "b", "w")
		}, "Start node b"},
	{
		"volume-down",
		func(s *api.Status) { leaderlessFor(s, time.Minute) },
		func(s *api.Status) { leaderlessFor(s, time.Second) },
		"Check that a, b and c are up",
	},
	{
		"volume-down",
		func(s *api.Status) {
			leaderlessFor(s, time.Minute)
			s.Volumes[0].Members = []string{"c"}
			silence(s, "c")
		},
		nil,
		"node c, which has the only copy, is not responding. Start node c. " +
			"If the loss is permanent, restore from a backup",
	},
	{
		"volume-takeover",
		func(s *api.Status) { leaderlessFor(s, time.Second) },
		func(s *api.Status) { leaderlessFor(s, time.Minute) },
		"",
	},
	{"leader-unseen",
		func(s *api.Status) {
			leaderlessFor(s, 0)
			s.Volumes[0].Leader = "c"
			s.Volumes[0].Safety = api.SafetyUnknown
		},
		func(s *api.Status) { s.Volumes[0].Leader = "c" }, "between nodes a and c"},
	{
		"requests-wait",
		func(s *api.Status) { s.Volumes[0].WaitingFor = time.Minute },
		func(s *api.Status) { s.Volumes[0].WaitingFor = 900 * time.Millisecond },
		"1 min",
	},
	{"address-lost",
		func(s *api.Status) {
			s.Volumes[0].Addresses = []api.AddressStatus{{Address: s.Volumes[0].Address, Problem: "eth1 is down"}}
		},
		func(s *api.Status) {
			s.Volumes[0].Addresses = []api.AddressStatus{{Problem: "it is about to be taken", GoneFor: time.Second}}
		}, "eth1 is down"},
	{"address-unanswered",
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{
				{By: "b", Address: "10.0.0.50:2049", For: time.Minute, Detail: "no route"},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{{By: "b", For: time.Minute}, {By: "c", OK: true}}
		}, "no route"},
	{"address-unanswered", // the new leader does not respond either, and has only been probed briefly
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{
				{By: "b", For: time.Second, NeverResponded: true},
				{By: "c", For: time.Minute},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{{By: "b", For: time.Second}, {By: "c", For: time.Minute}}
		}, "probes from node c"},
	{"address-unanswered", // the previous leader did not respond either
		func(s *api.Status) { s.Volumes[0].Probes = []api.Answer{{By: "a", For: time.Minute}} },
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{{By: "a", For: time.Minute}, {By: "b", OK: true}}
		}, "before node a took over"},
	{
		"address-unanswered", // clients are served
		func(s *api.Status) {
			s.Volumes[0].Probes = []api.Answer{{By: "a", OK: true}, {By: "b", For: time.Minute}}
		},
		func(s *api.Status) { s.Volumes[0].Probes = []api.Answer{{By: "a", OK: true}} },
		"connected clients are served",
	},
	{
		"address-shared",
		func(s *api.Status) {
			s.Volumes[0].Addresses = []api.AddressStatus{{Address: "10.0.0.50:2049", Rival: "02:00:00:00:00:66"}}
		},
		func(s *api.Status) { s.Volumes[0].Addresses = []api.AddressStatus{{Address: "10.0.0.50:2049"}} },
		"02:00:00:00:00:66",
	},
	{"one-copy", func(s *api.Status) {
		s.Volumes[1].OneCopy = true
		s.Volumes[1].Safety = api.SafetyNone
	}, nil, "Do not stop or delete node a"},
	{"single-copy",
		func(s *api.Status) {
			s.Volumes[0] = volume("main", 3, "a")
			s.Volumes[0].Safety = api.SafetyNone
		},
		func(s *api.Status) { s.Volumes[0] = volume("main", 1, "a") }, "instead of 3"},
	{"no-witness", func(s *api.Status) { s.Volumes[1] = volume("db", 2, "a", "b") }, nil, "--role witness"},
	{"node-returned", func(s *api.Status) {
		s.Nodes[0].Faults = []api.Fault{{Kind: api.FaultReturned, Node: "a", Peer: "x", Detail: "10.0.0.19:7420"}}
	}, nil, "Stop holdfast there"},
	{"stray-volumes", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultStray, Node: "b", Detail: "group disk: new-4"}}
	}, nil, "--from"},
	{"leftover-files", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultLeftover, Node: "b", Detail: "group disk: denied"}}
	}, nil, "denied"},
	{
		"replica-ahead",
		func(s *api.Status) { s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultAhead, Node: "c"}} },
		nil,
		"--as-is",
	},
	{
		"replica-rolled-back",
		func(s *api.Status) { s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultRolledBack, Node: "c"}} },
		nil,
		"Wait for it to catch up",
	},
	{"replica-rolled-back", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultRolledBack, Node: "c"}}
		s.Volumes[0].Leader = ""
		silence(s, "b")
	}, nil, "`holdfast recover main`"},
	{"replica-rolled-back", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultPowerLost, Node: "c"}}
		s.Volumes[0].Leader = ""
	}, nil, "lost power"},
	{"notify-failed", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{
			{Kind: api.FaultNotify, Node: "b", Setting: "ops", Detail: "connection refused"},
		}
	}, nil, "`holdfast alert test ops`"},
	{"copies-kept", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultKept, Node: "b", Detail: "/d/kept"}}
	}, nil, "/d/kept"},
	{"replica-damaged",
		func(s *api.Status) {
			s.Nodes = append(s.Nodes, api.NodeStatus{Name: "c-2.x", ID: 5, State: api.NodeAnswers})
			s.Volumes[0].Faults = []api.Fault{
				{Kind: api.FaultDamaged, Node: "c-2.x", Detail: "open its store: no such file"},
			}
		}, nil, "`holdfast volume check main --repair --wrong c-2.x`"},
	{"replica-damaged", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultDamaged, Node: "c", Detail: "bad checksum", Corrupt: true}}
	}, nil, "is rebuilt automatically"},
	{"replica-damaged", func(s *api.Status) {
		s.Volumes[1].Faults = []api.Fault{{Kind: api.FaultDamaged, Node: "b", Detail: "bad checksum", Corrupt: true}}
		s.Volumes[1].UsedBytes = 600 << 30
		s.Nodes[1].Disks = []api.DiskStatus{{FreeBytes: 400 << 30, TotalBytes: 1000 << 30}}
	}, nil, "Free space on node b"},
	{"replica-damaged", func(s *api.Status) {
		s.Volumes[0] = volume("main", 1, "a")
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultDamaged, Node: "a", Detail: "bad checksum", Corrupt: true}}
	}, nil, "No other copy exists"},
	{"replica-damaged", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultDamaged, Node: s.Volumes[0].Leader, Detail: "bad checksum", Corrupt: true},
		}
	}, nil, "if no other copy catches up"},
	{"replica-damaged", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultDamaged, Node: "c", Detail: "bad checksum", Corrupt: true, Rebuilt: time.Unix(1e9, 0)},
		}
	}, nil, "at most once a week"},
	{"data-lost", func(s *api.Status) {
		s.Volumes[0].LostFiles = []api.LostFile{{Path: "/data/a\nb", Inode: 7}, {Inode: 9}}
	}, nil, `"/data/a\nb" and "inode 9"`},
	{"disk-failed", func(s *api.Status) {
		s.Nodes[2].Faults = []api.Fault{
			{Kind: api.FaultDiskFailed, Node: "c", Setting: "fast", Detail: "input/output error"},
		}
	}, nil, "disk fast of node c"},
	{
		"replica-files-gone",
		func(s *api.Status) { s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultFilesGone, Node: "c"}} },
		nil,
		"--wrong c",
	},
	{
		"exhausted",
		func(s *api.Status) { s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultExhausted, Node: "b"}} },
		nil,
		"LimitNOFILE",
	},
	{"disk-hangs",
		func(s *api.Status) {
			s.Nodes[2].Faults = []api.Fault{{Kind: api.FaultDiskHangs, Node: "c", For: 5 * time.Second}}
		},
		func(s *api.Status) {
			s.Nodes[2].Faults = []api.Fault{{Kind: api.FaultDiskHangs, Node: "c", For: time.Millisecond}}
		}, "5.0 s ago"},
	{"cpu-short", using(throttled, "a"), using(busy, "a"), "its limit of 0.1 CPUs"},
	{"memory-short", using(outOfMemory, "a"), using(busy, "a"), "250 MiB of 256 MiB"},
	{"requests-slow", waitedRepeatedly, waitedOnce, "up to 9.0 s"},
	{"disk-slow", func(s *api.Status) {
		s.Nodes[2].Faults = []api.Fault{{Kind: api.FaultDiskSlow, Node: "c", Detail: "480ms"}}
	}, nil, "a write takes 480ms"},
	{"cannot-serve", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultCannotServe, Node: "c", Detail: "port 2049 is taken"}}
	}, nil, "port 2049"},
	{"cannot-serve", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultCannotServe, Node: s.Volumes[0].Leader, Detail: "its interface has no carrier"},
		}
	}, nil, "cannot serve any clients"},
	{"foreign-address", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultForeign, Node: "b", Detail: "10.0.0.99:7420"}}
	}, nil, "node set b --peer"},
	{"nodes-moved", func(s *api.Status) {
		state(s, api.NodeSilent, api.NodeSilent, api.NodeSilent)
		s.Nodes[0].NewPeer = "10.1.0.11:7420"
	}, func(s *api.Status) { s.Nodes[0].NewPeer = "10.1.0.11:7420" }, "a=10.1.0.11:7420,b=ADDRESS"},
	{
		"large-packets-lost",
		func(s *api.Status) { s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultLargeLost, Node: "b", Peer: "c"}} },
		nil,
		"MTU",
	},
	{"packets-lost", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultLossy, Node: "b", Peer: "c", Percent: 20}}
	}, nil, "20% of packets"},
	{"no-link", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultNoLink, Node: "b", Peer: "c", For: time.Minute}}
	}, func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultNoLink, Node: "b", Peer: "c", For: time.Minute}}
		silence(s, "c")
		s.Volumes = nil // no leader hears from c either
	}, "nodes b and c"},
	{"one-link", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultOneLink, Node: "b", Peer: "c", Detail: "10.1.0.13:7420"}}
	}, nil, "node b reaches node c over only one of two links"},
	{"names-unanswered",
		func(s *api.Status) {
			s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNames, Node: "c", For: time.Minute}}
		},
		func(s *api.Status) {
			s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNames, Node: "c", For: time.Second}}
		}, "of node c"},
	{"volume-full", func(s *api.Status) {
		s.Volumes[0].Space = api.SpaceStatus{Full: true, LowNodes: []string{"b"}}
		s.Volumes[0].UsedBytes = 5 << 20
	}, nil, "own files. Until there is space, `systemctl stop holdfast`"},
	{
		"volume-full",
		func(s *api.Status) { s.Volumes[0].Space = api.SpaceStatus{Full: true, Node: "b"} },
		nil,
		"the disk of node b is full",
	},
	{"volume-full", func(s *api.Status) {
		s.Volumes[0].Space = api.SpaceStatus{Full: true, LowNodes: []string{"b", "c"}, FewInodes: []string{"c"}}
	}, nil, "node c is low on inodes"},
	{"volume-full", func(s *api.Status) {
		s.Volumes[0].Space = api.SpaceStatus{Full: true, Node: "a", LowNodes: []string{"b"}}
		s.Volumes[0].Space.Fast = &api.FastSpaceStatus{Node: "b", ReserveBytes: 60 << 20, LowNodes: []string{"b"}}
	}, nil, "the fast part of node b is full. Free 64 MiB on the fast part"},
	{"volume-full", func(s *api.Status) {
		s.Volumes[0].Space = api.SpaceStatus{Full: true, Node: "a"}
		s.Volumes[0].Space.Fast = &api.FastSpaceStatus{Node: "b", FreeBytes: 3 << 30, ReserveBytes: 2 << 30}
	}, nil, "the disk of node a is full"},
	{"nearly-full", func(s *api.Status) {
		s.Volumes[0].Space.Fast = &api.FastSpaceStatus{Node: "b", FreeBytes: 3 << 30, ReserveBytes: 2 << 30}
	}, nil, "the fast part of the disk of node b is nearly full"},
	{"disk-filling", func(s *api.Status) {
		fast := &api.FastStatus{Path: "/ssd", Forecast: &api.Forecast{FullIn: 240 * time.Hour, Soon: true}}
		s.Nodes[0].Disks = []api.DiskStatus{{Fast: fast}, {Name: "big", Fast: fast}}
	}, nil, "the fast part /ssd of node a will be full in about 10 days"},
	{"volume-filling", func(s *api.Status) {
		s.Volumes[0].Forecast = &api.Forecast{FullIn: 72 * time.Hour, Soon: true}
	}, func(s *api.Status) {
		s.Volumes[0].Forecast = &api.Forecast{FullIn: 1000 * time.Hour}
	}, "in about 3 days"},
	{"size-limit", usedOf(90, nil), usedOf(89, nil), "`holdfast volume set main --size SIZE`"},
	{
		"size-limit",
		usedOf(100, &api.Reclaim{Path: "/my home", Name: "old", Older: 2, Bytes: 11 << 30}),
		nil,
		"Free 11 GiB or more with `holdfast snapshot remove main '/my home' old --older`, which deletes 3 snapshots",
	},
	{"size-limit", usedOf(100, &api.Reclaim{Path: "/home", Name: "old", Bytes: 9 << 30}), nil, "GiB. Remove files"},
	{"volume-full", func(s *api.Status) {
		s.Volumes[0].Space = api.SpaceStatus{
			Full:         true,
			Node:         "b",
			FreeBytes:    900 << 20,
			TotalBytes:   1 << 30,
			ReserveBytes: 1 << 30,
		}
	}, nil, "`holdfast volume set main --reserve 300MiB`"},
	{"disk-full", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultDiskFull, Node: "b", Detail: "/srv"}}
	}, nil, "holds /srv"},
	{
		"export-quota",
		summary(api.DatasetSummary{
			ExportQuotas: []api.QuotaUse{
				{Path: "/home", Used: api.Usage{Files: 9}, Limit: api.Usage{Bytes: 9, Files: 10}},
			},
		}),
		summary(api.DatasetSummary{
			ExportQuotas: []api.QuotaUse{{Path: "/home", Used: api.Usage{Files: 8}, Limit: api.Usage{Files: 10}}},
		}),
		"holdfast quota set main /home --files",
	},
	{
		"owner-quota",
		summary(api.DatasetSummary{
			OwnerQuotas: []api.QuotaUse{
				{Path: "/home", Kind: "user", ID: 7, Used: api.Usage{Bytes: 9}, Limit: api.Usage{Bytes: 9}},
			},
		}),
		summary(api.DatasetSummary{
			OwnerQuotas: []api.QuotaUse{
				{Path: "/home", Kind: "user", ID: 7, Used: api.Usage{Bytes: 8}, Limit: api.Usage{Bytes: 9}},
			},
		}),
		"/home --user 7 --size",
	},
	{
		"export-stalled",
		summary(api.DatasetSummary{Stalled: []api.ExportTrouble{{Path: "/home", Detail: "why"}}}),
		summary(api.DatasetSummary{}),
		"why$",
	},
	{
		"copy-interrupted",
		summary(api.DatasetSummary{
			Stalled: []api.ExportTrouble{{Path: "/home", Cause: api.Cause{Fields: cause.Fields{Transfer: cause.Copy}}}},
		}),
		nil,
		"/home$",
	},
	{
		"export-extent",
		summary(api.DatasetSummary{Problems: []api.ExportTrouble{{Path: "/home", Detail: "why"}}}),
		nil,
		"why$",
	},
	{
		"snapshots-failing",
		summary(api.DatasetSummary{Unscheduled: []api.ExportTrouble{{Path: "/home", Detail: "why"}}}),
		nil,
		"why$",
	},
	{"nearly-full",
		func(s *api.Status) {
			s.Volumes[0].Space = api.SpaceStatus{Node: "b", FreeBytes: 3 << 29, ReserveBytes: 1 << 30}
			s.Volumes[0].Datasets = &api.DatasetSummary{
				Reclaim: &api.Reclaim{Path: "/home", Name: "old", Bytes: 1 << 30},
			}
		}, nil, "`holdfast snapshot remove main /home old`"},
	{"nearly-full",
		func(s *api.Status) {
			s.Volumes[0].Space = api.SpaceStatus{Node: "b", FreeBytes: 3 << 29, ReserveBytes: 1 << 30}
		},
		func(s *api.Status) {
			s.Volumes[0].Space = api.SpaceStatus{Node: "b", FreeBytes: 2 << 30, ReserveBytes: 1 << 30}
		}, "only 512 MiB"},
	{"space-low", func(s *api.Status) {
		diskAt(85)(s)
		s.Volumes[0].Space.Fullest = []string{"b"}
	}, nil, "the disk of node b is 85 % full"},
	{"space-low", diskAt(80), diskAt(79), "the disks of nodes a, b and c are 80 % full, so clients"},
	{"space-low", inodesAt(80, false), nil, "node b is 80 % full, counting inodes"},
	{"nearly-full", inodesAt(90, false), inodesAt(89, false), "Only 100 more inodes can be used"},
	{"nearly-full", inodesAt(90, true), nil, "Free inodes on the fast part"},
	{"export-quota", quotaAt(100<<30, ""), nil, "clients cannot write because export /home"},
	{"space-low", usedOf(80, nil), usedOf(79, nil), "it has used 80 % of its size"},
	{"nearly-full", diskAt(90), diskAt(89), "by removing files of main (/home holds 900 GiB), or enlarge it"},
	{"nearly-full", func(s *api.Status) {
		diskAt(90)(s)
		s.Volumes[0].UsedBytes = 100 << 30
	}, nil, "where other programs hold 800 GiB"},
	{"nearly-full", func(s *api.Status) {
		diskAt(90)(s)
		s.Volumes[0].Datasets.SnapshotBytes = 600 << 30
	}, nil, "by deleting snapshots of main (600 GiB)"},
	{"audit-loss", func(s *api.Status) {
		lost := &api.AuditLoss{Records: 9, User: "1000", Client: "10.0.0.7"}
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultAuditLoss, Node: "a", Audit: lost}}
	}, nil, "user 1000 on 10.0.0.7 filled it"},
	{"client-refused", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultClientRefused, Node: "a", Setting: "10.0.0.7", Detail: "its certificate is revoked"},
		}
	}, nil, "The cause: its certificate is revoked"},
	{"tls-expiry", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultTLSExpiry, Node: "a", Detail: "its TLS certificate expires on 2027-01-20"},
		}
	}, nil, "expires on 2027-01-20"},
	{"names-unknown", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultUnknownHosts, Node: "a", Detail: "nosuchhost"}}
	}, nil, "allow nosuchhost"},
	{"client-path", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{
			{Kind: api.FaultClientPath, Node: "a", Detail: "node a has no route to some clients"},
		}
	}, nil, "node a has no route"},
	{"must-answer", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultMustAnswer, Node: "a", Detail: "10.0.0.1"}}
	}, nil, "cannot reach 10.0.0.1"},
	{"no-space", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNoSpace, Node: "c", Detail: "1 GiB is free"}}
	}, nil, "1 GiB is free"},
	{"replica-silent", func(s *api.Status) { s.Volumes[0].Replicas[1].Active = false }, nil, "node b"},
	{"replica-behind",
		func(s *api.Status) {
			r := &s.Volumes[0].Replicas[1]
			r.InSync = false
			r.Lag = 1000
			r.Behind = 12 * time.Second
		},
		func(s *api.Status) {
			r := &s.Volumes[0].Replicas[1]
			r.InSync = false
			r.Lag = 1
			r.Behind = 20 * time.Millisecond
		}, "12 s and 1000 entries"},
	{"replica-coming", func(s *api.Status) {
		r := &s.Volumes[0].Replicas[1]
		r.Learner = true
		r.FullCopy = true
	}, nil, "node b"},
	{"scrub-slow", func(s *api.Status) {
		s.Volumes[0].Scrubs = []api.ScrubStatus{{Node: "b", RateLimit: 20 << 20, NeededRate: 50 << 20}}
	}, nil, "scrub_rate to 50MiB"},
	{"scrub-slow", func(s *api.Status) {
		s.Volumes[0].Scrubs = []api.ScrubStatus{{Node: "b", RateLimit: 20 << 20, NeededRate: 10 << 20}}
	}, nil, "Take load off"},
	{"job-off", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{
			{
				Kind:    api.FaultJobOff,
				Node:    "b",
				Setting: "the scrub of volume main",
				Detail:  "/var/lib/holdfast/crashed-jobs",
			},
		}
	}, nil, "the scrub of volume main has crashed twice"},
	{"crowded", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{
			{Kind: api.FaultCrowded, Node: "b", Detail: "200 volumes, but can handle only 150"},
		}
	}, nil, "node b has 200 volumes"},
	{"keys-exposed", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultKeysExposed, Node: "b", Detail: "/srv"}}
	}, nil, "on node b lets its clients read the cluster's keys"},
	{"v3-locks-elsewhere", func(s *api.Status) {
		s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultLockers, Node: "b", Detail: "the lock manager"}}
	}, nil, "node b runs its own copy of the lock manager"},
	{"few-copies", func(s *api.Status) { s.Volumes[0].Copies = 5 }, nil, "it has 3 copies instead of 5"},
	{"volume-weak",
		func(s *api.Status) { s.Volumes[0].Safety = api.SafetyReduced },
		func(s *api.Status) {
			s.Volumes[0].Safety = api.SafetyReduced
			s.Volumes[0].Replicas[1].Active = false
		}, "Add a data node"},
	{"no-quorum",
		func(s *api.Status) {
			s.ClusterLeader = ""
			s.Quorum.Leaderless = 10 * time.Second
		},
		func(s *api.Status) {
			s.ClusterLeader = ""
			s.Quorum.Leaderless = time.Second
		}, "has no leader"},
	{
		"node-silent",
		func(s *api.Status) { silence(s, "c") },
		func(s *api.Status) { state(s, api.NodeRefuses) },
		"`holdfast node replace c`",
	},
	{"node-behind",
		func(s *api.Status) { s.Quorum.Voters[2].Behind = 2 * time.Second },
		func(s *api.Status) { s.Quorum.Voters[2].Behind = 500 * time.Millisecond }, "node c lacks"},
	{"clocks-differ",
		func(s *api.Status) { s.Nodes[1].ClockOffset = ptr(3 * time.Second) },
		func(s *api.Status) { s.Nodes[1].ClockOffset = ptr(500 * time.Millisecond) }, "node b is 3.0 s ahead"},
	{"two-voters",
		func(s *api.Status) {
			s.Quorum.Voters = s.Quorum.Voters[:2]
			s.Quorum.Majority = 2
		},
		func(s *api.Status) {
			s.Quorum.Voters = s.Quorum.Voters[:2]
			s.Quorum.Majority = 2
			s.Quorum.Changing = true
		}, "a and b"},
	{"old-keys", func(s *api.Status) { s.Nodes[1].State = api.NodeOldKeys }, nil, "node readmit b"},
	{"rotation-unfinished", func(s *api.Status) { s.Authority.AcceptsOld = true }, nil, "--finish"},
	{"authority-expiring",
		func(s *api.Status) { s.Authority.Expires = s.Time.AddDate(0, 11, 0) },
		func(s *api.Status) { s.Authority.Expires = s.Time.AddDate(0, 13, 0) }, "2027-06-01"},
	{"certificate-expiring", func(s *api.Status) { s.Nodes[1].Expires = s.Time.AddDate(0, 0, 7) }, nil, "2026-07-08"},
	{"clients-refused",
		func(s *api.Status) {
			s.Volumes[0].Refusals = []api.Refusal{
				{Limit: "opens", Setting: api.SettingClientState, Address: "10.0.0.7", Times: 3, Last: s.Time},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Refusals = []api.Refusal{
				{Limit: "opens", Address: "10.0.0.7", Times: 3, Last: s.Time.Add(-time.Hour)},
			}
		}, "opens"},
	{"clients-refused",
		func(s *api.Status) {
			s.Volumes[0].Refusals = []api.Refusal{
				{Limit: "waits for locks", Address: "10.0.0.7", Times: 3, Last: s.Time},
			}
		}, nil, "mount with NFSv4"},
	{"clients-refused",
		func(s *api.Status) {
			s.Volumes[0].Refusals = []api.Refusal{
				{Limit: "connections", Setting: api.SettingConnections, Address: "10.0.0.7", Times: 3, Last: s.Time},
			}
		}, nil, "`limits.connections`"},
	{"duplicate-client-name",
		func(s *api.Status) {
			s.Volumes[0].DuplicateOwners = []api.DuplicateOwners{
				{Name: "web", Addresses: []string{"10.0.0.7", "10.0.0.8"}, Reconnects: 3, Last: s.Time},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].DuplicateOwners = []api.DuplicateOwners{
				{Name: "web", Addresses: []string{"10.0.0.7", "10.0.0.8"}, Reconnects: 3, Last: s.Time.Add(-time.Hour)},
			}
		}, "clients at 10.0.0.7 and 10.0.0.8 use the same name (\"web\")"},
	{"group-stopped",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{Name: "web", State: api.GroupWaiting, DownFor: time.Second, Stuck: true, Plan: "no node can run it"},
			}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupStarting, DownFor: time.Second}}
		}, "no node can run it"},
	{"group-unmanaged", func(s *api.Status) {
		s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupUnmanaged, Node: "a", Stuck: true}}
	}, nil, "failover group web is unmanaged"},
	{"group-unguarded",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupRunning, Node: "a", Guard: api.GuardManual}}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupRunning, Node: "a", Guard: api.GuardWatchdog}}
		}, "softdog"},
	{"group-fence",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:           "web",
					State:          api.GroupRunning,
					Node:           "a",
					Guard:          api.GuardFencing,
					FencingProblem: "no route to host",
				},
			}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupRunning, Node: "a", Guard: api.GuardFencing}}
		}, "no route to host"},
	{"backup-old",
		func(s *api.Status) {
			s.Volumes[0].Backups = []api.BackupStatus{
				{Name: "nightly", JobState: api.JobState{Age: 3 * time.Hour, MaxAge: 2 * time.Hour}},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Backups = []api.BackupStatus{
				{Name: "nightly", JobState: api.JobState{Age: time.Hour, MaxAge: 2 * time.Hour}},
			}
		}, "No complete copy"},
	{"backup-failed",
		func(s *api.Status) {
			s.Volumes[0].Backups = []api.BackupStatus{
				{Name: "nightly", JobState: api.JobState{Error: "wrong key", FailingFor: time.Second}},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Backups = []api.BackupStatus{{Name: "nightly", JobState: api.JobState{Progress: "saving"}}}
		}, "wrong key"},
	{"job-unready",
		func(s *api.Status) {
			s.Volumes[0].Faults = []api.Fault{
				{Kind: api.FaultBackupUnready, Node: "b", Setting: "nightly", Detail: "wrong key", For: time.Minute},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Faults = []api.Fault{
				{Kind: api.FaultBackupUnready, Node: "b", Setting: "nightly", Detail: "wrong key", For: time.Second},
			}
		}, "node b could not run backup job nightly"},
	{"mirror-lag",
		func(s *api.Status) {
			s.Volumes[0].Mirrors = []api.MirrorStatus{
				{Export: "/data", JobState: api.JobState{Age: time.Hour, MaxAge: time.Minute, Newest: time.Unix(0, 0)}},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Mirrors = []api.MirrorStatus{
				{Export: "/data", JobState: api.JobState{Age: time.Second, MaxAge: time.Minute}},
			}
		}, "is from 1970"},
	{"mirror-failed",
		func(s *api.Status) {
			s.Volumes[0].Mirrors = []api.MirrorStatus{
				{Export: "/data", JobState: api.JobState{Error: "promoted", FailingFor: time.Hour}},
			}
		},
		func(s *api.Status) {
			s.Volumes[0].Mirrors = []api.MirrorStatus{
				{Export: "/data", JobState: api.JobState{Error: "promoted", FailingFor: time.Second}},
			}
		}, "promoted"},
	{"group-unpublished",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:         "web",
					State:        api.GroupRunning,
					Node:         "a",
					Publications: []api.Publication{{Agent: "a:b", Problem: "throttled", For: time.Minute}},
				},
			}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:         "web",
					State:        api.GroupStarting,
					Node:         "a",
					Publications: []api.Publication{{Agent: "a:b", For: time.Minute}},
				},
			}
		}, "a:b: throttled"},
	{
		"address-unverified",
		func(s *api.Status) {
			s.Volumes[0].Publication = &api.Publication{
				Agent:     "a:b",
				Published: true,
				Problem:   "throttled",
				For:       time.Minute,
			}
		},
		func(s *api.Status) { s.Volumes[0].Publication = &api.Publication{Agent: "a:b", Published: true} },
		"a:b: throttled",
	},
	{"group-failed",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:     "web",
					State:    api.GroupRunning,
					Node:     "a",
					Failures: []api.GroupFailure{{Node: "a", Why: "ill"}},
				},
			}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{Name: "web", State: api.GroupOff, Failures: []api.GroupFailure{{Node: "a", Why: "ill"}}},
			}
		}, "holdfast group retry web"},
	{"group-alone",
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:          "web",
					State:         api.GroupRunning,
					Node:          "a",
					Nodes:         []string{"a", "b"},
					EligibleNodes: []string{"a"},
				},
			}
		},
		func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{
					Name:          "web",
					State:         api.GroupRunning,
					Node:          "a",
					Nodes:         []string{"a", "b"},
					EligibleNodes: []string{"a", "b"},
				},
			}
		}, "another of its nodes"},
	{
		"clients-held",
		func(s *api.Status) { s.Holds = []api.Hold{{Machine: "old", Volumes: []string{"new"}}} },
		nil,
		"a switch on old",
	},
	{"withdrawn", volumeFault(api.Fault{Kind: api.FaultWithdrawn, Node: "a"}), nil, "switch undo"},
	{"grace-period", volumeFault(api.Fault{Kind: api.FaultGrace, Node: "a", Detail: "45s"}), nil, "up to 45s"},
	{
		"clients-silent",
		volumeFault(api.Fault{Kind: api.FaultClientsSilent, Node: "b", Detail: "10.0.0.7"}),
		nil,
		"clients at 10.0.0.7",
	},
	{"standby", func(s *api.Status) { s.Nodes[1].Standby = true }, nil, "unstandby b"},
	{
		"shut-out",
		settingFault(api.FaultShutOut, time.Minute),
		settingFault(api.FaultShutOut, time.Second),
		"node port 10.0.0.1:2049 on node a",
	},
	{
		"not-in-effect",
		settingFault(api.FaultNotInEffect, time.Minute),
		settingFault(api.FaultNotInEffect, time.Second),
		"address already in use",
	},
	{
		"group-unsettled",
		func(s *api.Status) { s.Groups = []api.GroupStatus{{Name: "web", Node: "a", State: api.GroupStarting}} },
		func(s *api.Status) { s.Groups = []api.GroupStatus{{Name: "web", State: api.GroupOff}} },
		"Check again shortly",
	},
	{
		"group-stopped", // the plan of a group that is starting only explains its placement
		onGroup(api.GroupStatus{
			State:   api.GroupStarting,
			Node:    "a",
			DownFor: time.Hour,
			Plan:    "no node is preferred to a",
		}),
		onGroup(api.GroupStatus{
			State:   api.GroupStarting,
			Node:    "a",
			DownFor: time.Minute,
			Plan:    "no node is preferred to a",
		}),
		"still starting on node a. Wait, or check `journalctl -u holdfast-groups` on node a. $",
	},
	{
		"group-stopped",
		onGroup(api.GroupStatus{State: api.GroupSilent, Node: "b", DownFor: time.Minute, Stuck: true, Plan: "why"}),
		nil,
		"confirm-off b",
	},
	{
		"volume-down",
		onGroup(api.GroupStatus{State: api.GroupWaiting, DownFor: time.Minute, Stuck: true, Plan: "why"}),
		nil,
		"group web is not running. Start node b. why",
	},
	{"volume-weak", func(s *api.Status) {
		s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNoSuccessor, Node: "a", Detail: "why"}}
	}, nil, "stops if node a fails"},
	{"no-quorum", func(s *api.Status) {
		silence(s, "b", "c")
		s.Quorum.Leaderless = time.Minute
	}, nil, "Start nodes b and c"},
	{"node-alone", func(s *api.Status) {
		pairFault(api.FaultPairFencing)(s)
		state(s, api.NodeSilent, api.NodeSilent, api.NodeSilent)
	}, nil, "Wait for the fencing"},
	{"maintenance", func(s *api.Status) { s.Maintenance = "new switches" }, nil, "new switches"},
}

// onGroup puts the first volume on a group of nodes a and b that is not running, and silences b.
func onGroup(group api.GroupStatus) func(s *api.Status) {
	return func(s *api.Status) {
		group.Name = "web"
		group.Nodes = []string{"a", "b"}
		s.Groups = []api.GroupStatus{group}

		s.Volumes[0].Group = group.Name
		leaderlessFor(s, time.Minute)
		silence(s, "b")
	}
}

// settingFault returns a change that makes node a report a fault of one of its settings.
func settingFault(kind api.FaultKind, lasts time.Duration) func(s *api.Status) {
	return func(s *api.Status) {
		s.Nodes[0].Faults = []api.Fault{
			{Kind: kind, Node: "a", Setting: "node port 10.0.0.1:2049", Detail: "address already in use", For: lasts},
		}
	}
}

// TestVerdictDoesNotOverstate checks that the verdict calls all volumes safe and served only if
// every alert is benign.
func TestVerdictDoesNotOverstate(t *testing.T) {
	for _, example := range examples {
		s := healthy()
		example.is(s)
		alerts, verdict := judged(s)

		serious := slices.ContainsFunc(alerts, func(a api.Alert) bool {
			i := slices.IndexFunc(rules, func(r Rule) bool { return r.Code == a.Code })
			return !rules[i].Benign
		})
		if strings.Contains(verdict.Text, "safe and served") && serious {
			t.Errorf("%s: got the verdict %q, want no \"safe and served\" with an alert that is not benign",
				example.code, verdict.Text)
		}
	}
}

// TestHolderWithoutMajority queries the node that runs a group just after the other nodes stop
// responding, while it still believes that the cluster has a leader.
func TestHolderWithoutMajority(t *testing.T) {
	s := healthy()
	s.Volumes = []api.VolumeStatus{volume("main", 1, "a")}
	s.Volumes[0].Group = "web"
	s.Groups = []api.GroupStatus{{Name: "web", Node: "a", Nodes: []string{"a", "b"}, State: api.GroupUnknown}}
	silence(s, "b", "c", "w")

	Fill(s)
	if text := s.Verdict.Text + strings.Join(s.Warnings(), " "); strings.Contains(text, "served") {
		t.Errorf("got the verdict and warnings %q, want them without \"served\"", text)
	}
}

func ptr[T any](v T) *T { return &v }

// TestRules checks that every rule has an example and that the table's message matches the alert.
func TestRules(t *testing.T) {
	if alerts, verdict := judged(healthy()); len(alerts) > 0 || verdict.Severity != api.SeverityOK {
		t.Fatalf("a healthy cluster: got the alerts %+v and the verdict %v, want no alerts and OK", alerts, verdict)
	}

	left := map[string]*Rule{} // rules without an example
	for i := range rules {
		if left[rules[i].Code] != nil {
			t.Errorf("two rules have the code %s", rules[i].Code)
		}
		left[rules[i].Code] = &rules[i]
	}

	for _, example := range examples {
		rule := left[example.code] // nil if the rule already had an example
		delete(left, example.code)
		t.Run(example.code, func(t *testing.T) {
			find := func(change func(s *api.Status)) *api.Alert {
				s := healthy()
				change(s)
				alerts, verdict := judged(s)
				if len(alerts) > 0 && verdict.Severity != alerts[0].Severity {
					t.Errorf("got the verdict %v, want the severity of the worst alert, %+v", verdict, alerts[0])
				}

				if i := slices.IndexFunc(alerts, func(a api.Alert) bool { return a.Code == example.code }); i >= 0 {
					return &alerts[i]
				}
				return nil
			}

			raised := find(example.is)
			if raised == nil {
				t.Fatalf("the example did not raise the alert %s", example.code)
			}
			text := raised.String() + ". " + raised.Detail + "$"
			matchesTable := rule == nil || messagePattern(rule.Message).MatchString(text)
			if !strings.Contains(text, example.text) || !matchesTable {
				t.Errorf("got the alert %q, want it to contain %q and the table's message", text, example.text)
			}

			if example.not == nil {
				return
			}
			if a := find(example.not); a != nil {
				t.Errorf("the near miss: got the alert %+v, want none", a)
			}
		})
	}

	if len(left) > 0 {
		t.Errorf("there is no example of %v", slices.Sorted(maps.Keys(left)))
	}
}

// TestFullDisks checks that stopping the nodes with full disks is suggested only if two copies and
// a majority remain.
func TestFullDisks(t *testing.T) {
	for _, tt := range []struct {
		members, low []string
		stop         bool
	}{
		{[]string{"a", "b", "c"}, []string{"b"}, true},
		{[]string{"a", "b", "c"}, []string{"a"}, true},
		{[]string{"a", "b", "c"}, []string{"b", "c"}, false},
		{[]string{"a", "b", "w"}, []string{"b"}, false},
		{[]string{"a"}, []string{"a"}, false},
	} {
		s := healthy()
		v := volume("main", len(tt.members), tt.members...)
		v.Space = api.SpaceStatus{Full: true, LowNodes: tt.low}
		s.Volumes = []api.VolumeStatus{v}

		alerts, verdict := judged(s)
		i := slices.IndexFunc(alerts, func(a api.Alert) bool { return a.Code == codeFull })
		if i < 0 || strings.Contains(alerts[i].Detail, "stop holdfast") != tt.stop {
			t.Errorf("%v of %v are full: got %+v, want %s (with advice to stop holdfast: %v)",
				tt.low, tt.members, alerts, codeFull, tt.stop)
		}
		if want := "clients cannot write because the disk"; !strings.Contains(verdict.Text, want) {
			t.Errorf("got the verdict %q, want it to contain %q", verdict.Text, want)
		}
	}
}

// TestDuplicateReports checks that a fault reported by two nodes raises one alert.
func TestDuplicateReports(t *testing.T) {
	s := healthy()
	for i := range 2 {
		s.Nodes[i].Faults = []api.Fault{
			{Kind: api.FaultReturned, Node: s.Nodes[i].Name, Peer: "x", Detail: "10.0.0.19:7420"},
		}
	}

	if alerts, _ := judged(s); len(alerts) != 1 {
		t.Errorf("got the alerts %+v, want exactly one", alerts)
	}
}

// TestSeveralAddresses loses one of two addresses, either on the leader or as seen by the probing
// nodes.
func TestSeveralAddresses(t *testing.T) {
	one := "10.0.0.50:2049"
	two := "10.1.0.50:2049"

	for want, change := range map[string]func(v *api.VolumeStatus){
		"": func(v *api.VolumeStatus) {
			v.Probes = []api.Answer{
				{Address: one, OK: true},
				{Address: two, For: time.Minute},
				{Address: two, OK: true},
			}
		},
		"10.1.0.50:2049 (eth1 is down)": func(v *api.VolumeStatus) {
			v.Addresses[1].Problem = "eth1 is down"
			v.Addresses[1].GoneFor = time.Minute
		},
		"its address 10.1.0.50:2049 is not responding": func(v *api.VolumeStatus) {
			v.Probes = []api.Answer{{Address: one, OK: true}, {Address: two, For: time.Minute}}
		},
	} {
		s := healthy()
		s.Volumes[0].Addresses = []api.AddressStatus{{Address: one}, {Address: two}}
		change(&s.Volumes[0])

		var texts []string
		alerts, _ := judged(s)
		for i := range alerts {
			texts = append(texts, alerts[i].String()+". "+alerts[i].Detail)
		}

		all := strings.Join(texts, "\n")
		if len(texts) > 1 || (want == "") != (all == "") || !strings.Contains(all, want) {
			t.Errorf("got the alerts %q, want only %q", all, want)
		}
	}
}

// messagePattern converts a message from the table to a regular expression in which placeholders
// such as X and N match anything.
func messagePattern(text string) *regexp.Regexp {
	placeholder := regexp.MustCompile(`\b(V|X|Y|N|M|DATE)\b`)
	pattern := placeholder.ReplaceAllString(regexp.QuoteMeta(text), ".+")
	return regexp.MustCompile(pattern)
}

func TestDiskOfWitnessHangs(t *testing.T) {
	s := healthy()
	s.Nodes[3].Faults = []api.Fault{{Kind: api.FaultDiskHangs, Node: "w", For: time.Minute}}

	var got []api.Severity
	diskHangs(&view{Status: s}, func(f finding) { got = append(got, f.Severity) })
	if !slices.Equal(got, []api.Severity{api.SeverityRisk}) {
		t.Errorf("got the severities %q, want only %q", got, api.SeverityRisk)
	}
}

// withLongReasons replaces each reason in status that other code puts into words with a chain of
// clauses.
func withLongReasons(status *api.Status) {
	lengthen := func(reason *string) {
		if *reason != "" {
			*reason = "open the store: read a file: input/output error; the disk is slow. Check it"
		}
	}

	// The detail of these faults is a name, an address or a number.
	named := []api.FaultKind{
		api.FaultForeign, api.FaultDiskSlow, api.FaultCrowded, api.FaultLockers, api.FaultReturned, api.FaultKept,
		api.FaultPairFencing, api.FaultUnknownHosts, api.FaultMustAnswer,
		api.FaultTLSExpiry, api.FaultJobOff, api.FaultGrace, api.FaultClientsSilent,
	}
	lengthenFaults := func(all []api.Fault) {
		for i := range all {
			if !slices.Contains(named, all[i].Kind) {
				lengthen(&all[i].Detail)
			}
		}
	}

	for i := range status.Nodes {
		lengthenFaults(status.Nodes[i].Faults)
	}

	for i := range status.Volumes {
		v := &status.Volumes[i]
		lengthenFaults(v.Faults)
		for k := range v.Addresses {
			lengthen(&v.Addresses[k].Problem)
		}
		for k := range v.Probes {
			lengthen(&v.Probes[k].Detail)
		}
	}

	for i := range status.Groups {
		group := &status.Groups[i]
		for _, reason := range []*string{&group.Plan, &group.Problem, &group.FencingProblem, &group.WatchdogProblem} {
			lengthen(reason)
		}
		for k := range group.Failures {
			lengthen(&group.Failures[k].Why)
		}
	}
}

// TestAlertsAreShort checks that the fact and the remedy of every alert in the examples are one
// short sentence each.
func TestAlertsAreShort(t *testing.T) {
	const most = 120
	chain := regexp.MustCompile(`[.:;!?]( |$)|\n`)

	for _, example := range examples {
		s := healthy()
		example.is(s)
		withLongReasons(s)

		alerts, _ := judged(s)
		for _, a := range alerts {
			for _, sentence := range []string{a.Text, a.Remedy} {
				if sentence == "" || len(sentence) > most || chain.MatchString(sentence) {
					t.Errorf("%s: %q is not one sentence of at most %d characters", a.Code, sentence, most)
				}
			}
		}
	}
}

// TestOneAlertForFullDisk has two volumes on a full disk, and a clone that takes whatever is freed.
func TestOneAlertForFullDisk(t *testing.T) {
	s := healthy()
	s.Volumes = nil
	for _, name := range []string{"main", "two"} {
		v := volume(name, 3, "a", "b", "c")
		v.Space = api.SpaceStatus{Full: true, LowNodes: []string{"a"}}
		s.Volumes = append(s.Volumes, v)
	}
	s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNoSpace, Node: "a"}}
	s.Volumes[1].Datasets = &api.DatasetSummary{
		Stalled: []api.ExportTrouble{
			{Path: "/copy", Cause: api.Cause{Code: cause.NoSpace, Fields: cause.Fields{Transfer: cause.Clone}}},
		},
	}

	alerts, _ := judged(s)
	const remedy = "`holdfast export remove two /copy --delete-data`"
	const detail = "/copy is unfinished"
	if len(alerts) != 1 || strings.Count(alerts[0].Text, "main") != 1 ||
		!strings.Contains(alerts[0].Remedy, remedy) || !strings.Contains(alerts[0].Detail, detail) {
		t.Errorf("got %+v, want one alert that names main once, with the remedy %q and the detail %q",
			alerts, remedy, detail)
	}
}

// judged returns the alerts and the verdict that the rules give for a status.
func judged(s *api.Status) ([]api.Alert, api.Verdict) {
	(&view{Status: s}).nameScarceResources()
	v := evaluate(s)
	return v.alerts, v.verdict()
}

// diskAt fills three equal disks with the files of one export. Clients can use 1000 GiB of them.
func diskAt(percent uint64) func(*api.Status) {
	return func(s *api.Status) {
		volume := &s.Volumes[0]
		volume.UsedBytes = 10 * percent << 30
		volume.Datasets = &api.DatasetSummary{
			Largest: []api.QuotaUse{{Path: "/home", Used: api.Usage{Bytes: volume.UsedBytes, Files: 2}}},
		}
		volume.Space = api.SpaceStatus{
			Node:         "b",
			Fullest:      []string{"a", "b", "c"},
			FreeBytes:    1001<<30 - volume.UsedBytes,
			TotalBytes:   1001 << 30,
			ReserveBytes: 1 << 30,
		}
		volume.Space.Warning = volume.Space.NextWarning(0)
	}
}
