package importer_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/cluster/config"
)

const (
	crmAddress = "primitive ip IPaddr2 ip=10.0.0.50 cidr_netmask=24\n"
	crmCluster = "node a\nnode b\nnode c\n" + crmAddress
	crmClones  = crmCluster + `primitive fs Filesystem device=/dev/sdb directory=/srv/data fstype=gfs2
clone cfs fs
primitive web systemd:web
clone cweb web
primitive dlm controld
clone cdlm dlm
`
)

// TestSpellings checks that another spelling gives the same result, and needs no decision.
func TestSpellings(t *testing.T) {
	const (
		located = crmCluster + "location l ip @"
		cib     = `<configuration><resources><primitive id="p" class="systemd" type="web"/>
			</resources><constraints><rsc_location id="l" rsc="p" @</rsc_location></constraints>
			</configuration>`
		export = "EXPORT { Export_Id=1; FSAL { Name=VFS; } Path=/d; Pseudo=/d; Access_Type=RW; }\n"
	)
	for _, test := range []struct{ file, text, usual, other string }{
		{"p.crm", "primitive fs Filesystem device=/dev/sdb directory=@", "/srv/d", "/srv//d/"},
		{"p.crm", crmCluster + "property @=false", "stonith-enabled", "fencing-enabled"},
		{"p.crm", "primitive p systemd:web op monitor interval=@", "90s", "PT1M30S"},
		{"p.crm", "primitive p systemd:web op monitor interval=9 enabled=@", "true", "yes"},
		{"p.crm", crmAddress + "location l ip @", "100: a", "rule 100: #uname eq a"},
		{"p.crm", located, "100: a", "rule $id=r $role=Started 100: #uname string:eq A"},
		{"p.crm", located, "inf: a", "rule #uname eq a"},
		{"p.crm", located, "-inf: c", "rule -inf: #uname ne a and #uname ne b"},
		{"p.crm", located, "-inf: a\nlocation m ip -inf: b", "rule -inf: #uname eq a or #uname eq b"},
		{"p.crm", located, "5: a\nlocation m ip 9: b", "rule 5: #uname eq a rule 9: #uname eq b"},
		{"p.cib", cib, `node="a" score="9">`,
			`><rule score="9"><expression attribute="#uname" operation="eq" value="a"/></rule>`},
		{"g.conf", export + "NFSv4 { @ }", "", "Minor_Versions = 1, 2;"},
		{"g.conf", export + "NFS_CORE_PARAM { @ = 4; }", "Protocols", "NFS_Protocols"},
		{"haresources", "a Filesystem::/dev/sdb::@::xfs", "/srv/d", "/srv/d/"},
		{"ha.cf", "node a b\n@", "auto_failback off", "nice_failback on"},
		{"corosync.conf", "nodelist {\nnode {\nname: a\n@\n}\n}", "", "quorum_votes: 1"},
	} {
		t.Run(test.other, func(t *testing.T) {
			want, _, _ := withCompanion(test.file, strings.Replace(test.text, "@", test.usual, 1)).parse(t)
			other := withCompanion(test.file, strings.Replace(test.text, "@", test.other, 1))

			got, text, asks := other.parse(t)
			if asks > 0 || !bytes.Equal(got.YAML(), want.YAML()) {
				t.Errorf("got\n%s\nwant no decisions, and\n%s", text, want.YAML())
			}
		})
	}
}

// withCompanion returns an input with a file, and any other without which it cannot be imported.
func withCompanion(file, text string) input {
	complete := single(file, text)
	switch file {
	case "haresources":
		complete.files["ha.cf"] = "node a b"
	case "ha.cf":
		complete.files["haresources"] = "a web"
	case "corosync.conf":
		complete.files["p.crm"] = crmAddress
	case "nfs.conf":
		complete.files["exports"] = "/srv 10.0.0.0/24(rw)"
	}
	return complete
}

// TestDependenceOnClone checks that a group cannot start where its cloned file system is missing.
func TestDependenceOnClone(t *testing.T) {
	want := config.Monitor{Command: "mountpoint -q '/srv/data'", Always: true}
	for _, constraints := range []string{
		"order o Mandatory: cfs ip",
		"colocation c inf: ip cfs",
		"colocation c inf: cdlm cfs ip",
		"order o Mandatory: cfs cweb\norder p Mandatory: cweb ip",
	} {
		spec, text, _ := single("p.crm", crmClones+constraints).parse(t)
		if len(spec.Groups) != 1 || !slices.Contains(spec.Groups[0].Monitors, want) {
			t.Errorf("%s: want one group with the monitor %+v, got:\n%s", constraints, want, text)
		}
		apply(t, spec)
	}
}

// TestUntranslatedIsNamed checks statements that the importers understand, but cannot translate.
func TestUntranslatedIsNamed(t *testing.T) {
	const (
		fenced = crmCluster + "primitive f stonith:fence_ipmilan pcmk_host_list=a\n"
		rule   = "location l: this rule cannot be translated"
	)
	for _, test := range []struct{ file, text, want string }{
		{"p.crm", crmClones + "order o inf: cdlm ip", "order o: this group depends on the clone dlm"},
		{"p.crm", crmClones + "order o inf: ip cweb", "order o: the clone cweb depends on ip"},
		{"p.crm", crmClones + "colocation c inf: cfs cdlm", "colocation c: the clone cfs depends"},
		{"p.crm", crmClones + "order o Optional: cfs ip", "order o: groups do not wait"},
		{"p.crm", crmClones + "order o inf: cfs:stop ip", `order o: action "stop"`},
		{"p.crm", fenced + "order o inf: f ip", "f in order o"},
		{"p.crm", crmCluster + "location l ip rule 9: #uname eq a and date lt 2030", rule},
		{"p.crm", crmAddress + "location l ip rule -inf: #uname ne a", rule},
		{"p.crm", crmCluster + "location l ip rule 9: #uname ne x", `node "x" is not defined`},
		{"exports", "/a 10.0.0.1(rw)\n/a 10.0.0.2(refer=/b@nas)", "a different refer="},
		{"nfs.conf", "[nfsd]\nport=2050", "! nfs.conf:2: port=2050: clients mount"},
		{"nfs.conf", "[nfsd]\nrdma=y", "! nfs.conf:2: rdma=y: Holdfast serves only TCP"},
		{"nfs.conf", "[nfsd]\nvers3=n", "vers3=n: Holdfast serves"},
	} {
		_, text, _ := withCompanion(test.file, test.text).parse(t)
		if !strings.Contains(text, test.want) {
			t.Errorf("want %q in the file, got:\n%s", test.want, text)
		}
	}
}
