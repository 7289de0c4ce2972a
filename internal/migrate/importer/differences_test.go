package importer_test

import (
	"strings"
	"testing"
)

// TestDifferences checks inputs whose obvious translation would behave differently.
func TestDifferences(t *testing.T) {
	const drbd = `node a
node b
primitive d ocf:linbit:drbd params drbd_resource=r0
ms m d
primitive fs Filesystem params device=/dev/drbd0 directory=/d
colocation c inf: fs m:Master
order o inf: m:promote fs:start
`
	for _, tt := range []struct {
		name       string
		files      map[string]string
		asks       bool
		has, lacks string
	}{
		{name: "an entry that denies the rest", lacks: `match: "*"`, files: map[string]string{
			"g.conf": "EXPORT { Export_Id=1; FSAL { Name=VFS; } Path=/d; Pseudo=/d; Access_Type=RW; " +
				"CLIENT { Clients=10.0.0.0/24; } CLIENT { Clients=*; Access_Type=None; } }"}},
		{name: "an entry after that", lacks: "match: 10.0.1.0", files: map[string]string{
			"g.conf": "EXPORT { Export_Id=1; FSAL { Name=VFS; } Path=/d; Pseudo=/d; Access_Type=RW; " +
				"CLIENT { Clients=10.0.0.1; } CLIENT { Clients=*; Access_Type=None; " +
				"} CLIENT { Clients=10.0.1.0/24; } }"}},
		{
			name:  "a ban that leaves a copy",
			asks:  true,
			has:   "kept replicating",
			files: map[string]string{"p.crm": drbd + "location l fs -inf: b"},
		},
		{
			name:  "a ban of the promoted role",
			asks:  true,
			has:   "kept replicating",
			files: map[string]string{"p.crm": drbd + "location l m role=Master -inf: b"},
		},
		{name: "a ban of the copy", files: map[string]string{"p.crm": drbd + "location l m -inf: b"}},
		{name: "the commands of pcs", asks: true, has: "pcs cluster cib", files: map[string]string{
			"p.pcs": "pcs cluster setup c a b\n" +
				"pcs resource create fs Filesystem device=/dev/sdb directory=/d fstype=xfs op monitor interval=20s " +
				"timeout=10s"}},
		{name: "a hidden entry", asks: true, has: "\n      - path: /d", files: map[string]string{
			"exports": "/d 10.0.0.0/16(rw) 10.0.2.0/24(ro)"}},
		{name: "a narrower inner entry", asks: true, has: "less access", files: map[string]string{
			"exports": "/srv 10.0.0.0/24(rw)\n/srv/a 10.0.0.5(ro) 10.0.0.0/24(rw)"}},
		{
			name:  "locks without credentials",
			asks:  true,
			files: map[string]string{"exports": "/srv 10.0.0.0/24(rw,insecure_locks)"},
		},
		{
			name:  "nocrossmnt",
			has:   "no_manage_gids",
			files: map[string]string{"exports": "/srv 10.0.0.0/24(rw,nocrossmnt)"},
		},
		{
			name:  "managed groups",
			asks:  true,
			lacks: "no_manage_gids",
			files: map[string]string{
				"exports":                   "/srv 10.0.0.0/24(rw)",
				"default/nfs-kernel-server": `RPCMOUNTDOPTS="--manage-gids"`,
			},
		},
		{name: "one directory twice", asks: true, has: "same files at /b and at /all/b", files: map[string]string{
			"g.conf": "EXPORT_DEFAULTS { Access_Type=RW; Protocols=4; } EXPORT { Export_Id=1; FSAL { Name=CEPH; " +
				"} Path=/a; Pseudo=/all; } EXPORT { Export_Id=2; FSAL { Name=CEPH; } Path=/a/b; Pseudo=/b; }"}},
		{
			name:  "a ping clone",
			asks:  true,
			has:   "--must-answer 10.0.0.1",
			lacks: "systemctl enable`",
			files: map[string]string{
				"p.crm": drbd +
					"primitive p ocf:pacemaker:ping params host_list=10.0.0.1\nclone pc p\n" +
					"location l fs rule -inf: not_defined pingd or pingd lte 0"},
		},
		{
			name:  "a unit with a dot",
			has:   "php8.2-fpm.service",
			files: map[string]string{"p.crm": "node a\nprimitive p systemd:php8.2-fpm"},
		},
		{name: "defaults of Pacemaker", files: map[string]string{
			"p.crm": "node a\nprimitive p systemd:p op monitor interval=10s depth=0 op notify interval=0 depth=0 " +
				"meta migration-threshold=INFINITY failure-timeout=0s multiple-active=stop_start\n" +
				"property stonith-action=reboot stonith-timeout=1min start-failure-is-fatal=yes"}},
		{name: "defaults of groups and constraints", files: map[string]string{
			"p.crm": "node a\nprimitive p systemd:p op notify interval=0 start-delay=0 on-fail=restart " +
				"record-pending=true\nprimitive q systemd:q\ngroup g p q meta ordered=true collocated=true"}},
		{name: "not a default of Pacemaker", asks: true, has: "stonith-action=off", files: map[string]string{
			"p.crm": "node a\nprimitive p systemd:p\nproperty stonith-action=off"}},
		{name: "a location with a set", has: "nodes: [a, b]", files: map[string]string{
			"p.crm": "node a\nnode b\nnode c\nprimitive p systemd:p\nlocation l { p } -inf: c"}},
		{name: "a location with a set in XML", has: "nodes: [a, b]", files: map[string]string{
			"p.cib": `<cib><configuration><nodes><node id="1" uname="a"/><node id="2" uname="b"/>
				<node id="3" uname="c"/></nodes><resources><primitive id="p" class="systemd" type="p"/></resources>
				<constraints><rsc_location id="l"><resource_set id="s"><resource_ref id="p"/></resource_set>
				<rule id="r" score="-INFINITY"><expression id="e" attribute="#uname" operation="eq" value="c"/></rule>
				</rsc_location></constraints></configuration></cib>`}},
		{name: "an option of TrueNAS", files: map[string]string{"exports": "/srv 10.0.0.0/24(rw,zfs_snapdir)"}},
		{name: "settings of Ganesha that decide nothing", lacks: "not have this feature", files: map[string]string{
			"g.conf": `NFS_CORE_PARAM { Enable_RQUOTA = true; fsid_device = false; } NFS_KRB5 { Active_krb5 = false; }
				NFSV4 { Only_Numeric_Owners = true; } CEPH { Ceph_Conf = /etc/ceph.conf; } RADOS_KV { pool = p; }
				EXPORT { Export_Id=1; Path=/a; Pseudo=/a; Access_Type=RW; FSAL { Name=CEPH; } }`}},
		{name: "a script of Heartbeat", asks: true, has: "is a script", files: map[string]string{
			"haresources": "a killnfsd 10.0.0.9/24", "ha.cf": "node a b", "resource.d/killnfsd": "#!/bin/sh"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, text, asks := input{files: tt.files, address: "10.0.0.50/24"}.parse(t)

			if (asks > 0) != tt.asks {
				t.Errorf("got %d decisions; want some: %t\n%s", asks, tt.asks, text)
			}
			if !strings.Contains(text, tt.has) {
				t.Errorf("want %q in the file, got:\n%s", tt.has, text)
			}
			if tt.lacks != "" && strings.Contains(text, tt.lacks) {
				t.Errorf("want no %q in the file, got:\n%s", tt.lacks, text)
			}
		})
	}
}
