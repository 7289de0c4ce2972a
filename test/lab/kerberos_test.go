//go:build clients || kernels

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// TestKerberos uses the Linux client with an MIT KDC.
func TestKerberos(t *testing.T) {
	t.Parallel()
	s := newSecureLab(t, KDCMissing(), "--principals", "host/*@"+Realm+"=root")
	kdc, err := s.lab.StartKDC(t.Context())
	mustAll(t, err)
	keytab := func(principal string) string {
		file, err := kdc.Keytab(t.Context(), principal)
		mustAll(t, err)
		return file
	}
	for _, m := range s.clients {
		mustAll(t, kdc.Enroll(t.Context(), m))
	}
	a, serverKeys := s.clients[0], keytab("nfs/"+ServerName)
	s.mount(a, ServerName, "vers=4.2,sec=sys") // the client tries its machine credential first
	s.shell(a, "umount /mnt/a")
	s.holdfast("volume", "keys", "set", clusterVolume, "--keytab", serverKeys)
	s.underLoad(ServerName, "vers=4.2,sec=sys", s.lose(LossKill), s.lose(LossLink)) // with state protection

	s.demand("sec=krb5p:krb5i:krb5")
	rotate := func([]*Load) {
		s.holdfast("volume", "keys", "set", clusterVolume, "--keytab", keytab("nfs/"+ServerName))
	}
	s.underLoad(ServerName, "vers=4.2,sec=krb5p", s.lose(LossKill), rotate, s.lose(LossLink), s.lose(LossTransfer))
	s.underLoad(ServerName, "vers=4.0,sec=krb5i", s.lose(LossKill))
	s.underLoad(ServerName, "vers=3,sec=krb5", s.lose(LossKill))
	if !s.readable("vers=4.1,sec=krb5i") || s.readable("vers=4.1,sec=krb5p") || s.readable("vers=3,sec=krb5p") {
		t.Error("file content must be visible with krb5i, and not with krb5p")
	}

	s.demand("sec=krb5p")
	for _, version := range []string{"3", "4.0", "4.2"} {
		if got := s.shell(a, "mount -t nfs -o vers="+version+" "+ServerName+":/data /mnt/a; grep /mnt/a /proc/mounts; umount /mnt/a"); !strings.Contains(got, "sec=krb5p") {
			t.Errorf("version %s negotiated %s", version, got)
		}
	}
	s.refused(a, "vers=4.2,sec=sys", "demands=\"sec=krb5p\"")
	s.refused(a, "vers=4.2,sec=krb5i", "demands=\"sec=krb5p\"")

	// The client changes its flavor when it enters a nested export.
	s.holdfast("export", "add", clusterVolume, "/open", "--client", "10.94.0.0/24")
	s.holdfast("export", "add", clusterVolume, "/open/secret", "--mode", "0777", "--client", "10.94.0.0/24:sec=krb5p,rw")
	for _, version := range []string{"4.0", "4.2"} {
		s.shell(a, "mount -t nfs -o vers="+version+" "+ServerName+":/open /mnt/a; touch /mnt/a/secret/f; grep 'secret.*sec=krb5p' /proc/mounts; umount -R /mnt/a")
		s.shell(a, "mount -t nfs -o sec=krb5p:sys,vers="+version+" "+ServerName+":/open/secret /mnt/a; rm /mnt/a/f; umount /mnt/a")
	}

	// The owner of a file is the user of the principal, whatever the client's UID is.
	s.mount(a, ServerName, "vers=4.2,sec=krb5p")
	const as = "setpriv --reuid %d --regid %[1]d --clear-groups sh -ec '%s'"
	for i, tt := range []struct{ principal, owner string }{{"bin", "2:2"}, {"unknown", "65534:65534"}, {"0", "65534:65534"}} {
		s.shell(a, fmt.Sprintf("install -m 644 %s /tmp/keytab; "+strings.Replace(as, "[1]", "[2]", 1), keytab(tt.principal), 5000+i, "kinit -k -t /tmp/keytab "+tt.principal+"; touch /mnt/a/"+tt.principal))
		if got := s.shell(a, "stat -c %u:%g /mnt/a/"+tt.principal); got != tt.owner {
			t.Errorf("the file of %s belongs to %s, want %s", tt.principal, got, tt.owner)
		}
	}
	if _, err := s.try(a, fmt.Sprintf(as, 2, "touch /mnt/a/bin")); err == nil {
		t.Error("a user without a ticket has access")
	}
	s.shell(a, "umount /mnt/a")

	// Owners are names, so a client may have other IDs than the nodes.
	s.shell(a, "sed -i 's/^daemon:x:1:/daemon:x:6001:/' /etc/passwd /etc/group")
	for _, version := range []string{"4.0", "4.2"} {
		s.mount(a, ServerName, "vers="+version+",sec=krb5p")
		if got := s.shell(a, "cd /mnt/a; rm -f named; touch named; chown 6001:6001 named; stat -c %u:%g named; cd /; umount /mnt/a"); got != "6001:6001" {
			t.Errorf("version %s shows the owner %s", version, got)
		}
	}
	s.holdfast("volume", "set", clusterVolume, "--owner-domain", "none")
	s.mount(a, ServerName, "vers=4.2,sec=krb5p")
	s.shell(a, "until test $(stat --cached=never -c %u:%g /mnt/a/named) = 1:1; do sleep .1; done; umount /mnt/a")
	checkEqual(t, s.Cluster)
}
