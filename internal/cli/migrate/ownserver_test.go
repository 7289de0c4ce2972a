package migrate_test

import (
	"os"
	"strings"
	"testing"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cli/migrate/exports"
	"holdfast/internal/cli/migrate/pacemaker"
	"holdfast/internal/cluster/config"
)

func TestOwnServer(t *testing.T) {
	const crm = `node a
node b
primitive fs Filesystem params device=/dev/sdb directory=/srv fstype=xfs
primitive server nfsserver params nfs_shared_infodir=/srv/info
primitive home exportfs params directory=/srv/share/home clientspec="10.0.0.0/24 *.lab" options=rw,sync fsid=1
primitive ip IPaddr2 params ip=10.0.0.60 cidr_netmask=24
primitive notify nfsnotify params source_host=10.0.0.60
group nfs fs server home ip notify
`
	for own, want := range map[bool]string{
		false: "mount /srv, heartbeat:nfsserver, heartbeat:exportfs, address 10.0.0.60/24, heartbeat:nfsnotify",
		true:  "mount /srv, volumes /srv/holdfast",
	} {
		s, v := &migrate.Setup{OwnServer: own}, config.NewVolume("main")
		s.Add(pacemaker.Source{}.Read("crm", []byte(crm), os.ReadFile))
		s.Add(exports.Source{}.Read("exports", []byte("/srv/share/iso 10.0.0.7(ro) 10.0.0.8(sec=krb5)\n"), nil))
		if err := s.Check(v); err != nil {
			t.Fatal(err)
		}
		text, _ := s.File(v)
		spec, err := config.ParseSpec("cluster.yaml", text)
		if err != nil || len(spec.Volumes) > 0 {
			t.Fatalf("%v\n%s", err, text)
		}
		var got []string
		for _, r := range spec.Groups[0].Resources {
			got = append(got, r.String())
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("own server %v: %q", own, got)
		}
		for _, line := range []string{
			"holdfast adopt /srv/share --group nfs --name main --address 10.0.0.60/24 --client 127.0.0.1\n",
			"holdfast export remove main /srv/share\n",
			"holdfast export add main /srv/share/home --client 10.0.0.0/24:rw --client '*.lab:rw'\n",
			"holdfast export add main /srv/share/iso --client 10.0.0.7:ro",
			"Kerberos is not supported",
		} {
			if !strings.Contains(string(text), line) {
				t.Errorf("%q is missing:\n%s", line, text)
			}
		}
	}
}
