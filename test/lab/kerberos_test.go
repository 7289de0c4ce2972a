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
	secure := newSecureLab(t, KDCMissing(), "--principals", "host/*@"+Realm+"=root")
	kdc, err := secure.lab.StartKDC(t.Context())
	mustAll(t, err)
	keytab := func(principal string) string {
		file, err := kdc.Keytab(t.Context(), principal)
		mustAll(t, err)
		return file
	}
	for _, m := range secure.clients {
		mustAll(t, kdc.Enroll(t.Context(), m))
	}

	client := secure.clients[0]
	serverKeys := keytab("nfs/" + ServerName)
	secure.mount(client, ServerName, "vers=4.2,sec=sys") // the client tries its machine credential first
	secure.shell(client, "umount /mnt/a")
	secure.holdfast("volume", "keys", "set", clusterVolume, "--keytab", serverKeys)

	// With the keys, the client uses state protection.
	secure.underLoad(ServerName, "vers=4.2,sec=sys", secure.lose(LossKill), secure.lose(LossLink))

	secure.demand("sec=krb5p:krb5i:krb5")
	rotate := func([]*Load) {
		secure.holdfast("volume", "keys", "set", clusterVolume, "--keytab", keytab("nfs/"+ServerName))
	}
	secure.underLoad(ServerName, "vers=4.2,sec=krb5p", secure.lose(LossKill), rotate, secure.lose(LossLink),
		secure.lose(LossTransfer))
	secure.underLoad(ServerName, "vers=4.0,sec=krb5i", secure.lose(LossKill))
	secure.underLoad(ServerName, "vers=3,sec=krb5", secure.lose(LossKill))
	if !secure.readable("vers=4.1,sec=krb5i") || secure.readable("vers=4.1,sec=krb5p") ||
		secure.readable("vers=3,sec=krb5p") {
		t.Error("file content must be visible with krb5i, and not with krb5p")
	}

	secure.demand("sec=krb5p")
	for _, version := range []string{"3", "4.0", "4.2"} {
		got := secure.shell(client,
			"mount -t nfs -o vers="+version+" "+ServerName+":/data /mnt/a; grep /mnt/a /proc/mounts; umount /mnt/a")
		if !strings.Contains(got, "sec=krb5p") {
			t.Errorf("version %s negotiated %s, want sec=krb5p", version, got)
		}
	}
	secure.refused(client, "vers=4.2,sec=sys", "demands=\"sec=krb5p\"")
	secure.refused(client, "vers=4.2,sec=krb5i", "demands=\"sec=krb5p\"")

	// The client changes its flavor when it enters a nested export.
	secure.holdfast("export", "add", clusterVolume, "/open", "--client", "10.94.0.0/24")
	secure.holdfast("export", "add", clusterVolume, "/open/secret", "--mode", "0777", "--client",
		"10.94.0.0/24:sec=krb5p,rw")
	for _, version := range []string{"4.0", "4.2"} {
		secure.shell(client, "mount -t nfs -o vers="+version+" "+ServerName+
			":/open /mnt/a; touch /mnt/a/secret/f; grep 'secret.*sec=krb5p' /proc/mounts; umount -R /mnt/a")
		secure.shell(client, "mount -t nfs -o sec=krb5p:sys,vers="+version+" "+ServerName+
			":/open/secret /mnt/a; rm /mnt/a/f; umount /mnt/a")
	}

	// The owner of a file is the user of the principal, whatever the client's UID is.
	secure.mount(client, ServerName, "vers=4.2,sec=krb5p")
	const as = "setpriv --reuid %d --regid %[1]d --clear-groups sh -ec '%s'"
	for i, tt := range []struct{ principal, owner string }{
		{"bin", "2:2"},
		{"unknown", "65534:65534"},
		{"0", "65534:65534"},
	} {
		install := "install -m 644 " + keytab(tt.principal) + " /tmp/keytab; "
		create := "kinit -k -t /tmp/keytab " + tt.principal + "; touch /mnt/a/" + tt.principal
		secure.shell(client, install+fmt.Sprintf(as, 5000+i, create))
		if got := secure.shell(client, "stat -c %u:%g /mnt/a/"+tt.principal); got != tt.owner {
			t.Errorf("the file of %s belongs to %s, want %s", tt.principal, got, tt.owner)
		}
	}
	if _, err := secure.try(client, fmt.Sprintf(as, 2, "touch /mnt/a/bin")); err == nil {
		t.Error("a user without a ticket has access")
	}
	secure.shell(client, "umount /mnt/a")

	// Owners are names, so a client may have other IDs than the nodes.
	secure.shell(client, "sed -i 's/^daemon:x:1:/daemon:x:6001:/' /etc/passwd /etc/group")
	for _, version := range []string{"4.0", "4.2"} {
		secure.mount(client, ServerName, "vers="+version+",sec=krb5p")
		got := secure.shell(client,
			"cd /mnt/a; rm -f named; touch named; chown 6001:6001 named; stat -c %u:%g named; cd /; umount /mnt/a")
		if got != "6001:6001" {
			t.Errorf("version %s shows the owner %s, want 6001:6001", version, got)
		}
	}

	secure.holdfast("volume", "set", clusterVolume, "--owner-domain", "none")
	secure.mount(client, ServerName, "vers=4.2,sec=krb5p")
	secure.shell(client,
		"until test $(stat --cached=never -c %u:%g /mnt/a/named) = 1:1; do sleep .1; done; umount /mnt/a")
	checkEqual(t, secure.Cluster)
}
