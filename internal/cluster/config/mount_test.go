package config

import (
	"strings"
	"testing"
)

// A Kerberos client must mount by a name that the keytab has.
func TestKerberosMountCommand(t *testing.T) {
	known := ServerNames{Principals: []string{"nfs/a.example.com@EXAMPLE.COM", "nfs/b.example.com@EXAMPLE.COM"}}
	for _, tt := range []struct {
		options   string
		hostnames []string
		want      string
	}{
		{"sec=krb5", nil, "sec=krb5 a.example.com"},
		{"sec=krb5p", []string{"other.example.com"}, "sec=krb5p a.example.com"},
		{"sec=krb5i", []string{"b.example.com"}, "sec=krb5i b.example.com"},
		{"xprtsec=tls", nil, "xprtsec=tls 10.0.0.50"},
	} {
		volume := VolumeSpec{
			Listen:    "10.0.0.50:2049",
			Address:   Address{Kind: AddressListen},
			Hostnames: tt.hostnames,
			Exports:   []Export{{Path: "/a", Clients: []Client{{Match: "*", Options: []string{tt.options}}}}},
		}
		want := "mount -t nfs -o vers=4.2," + tt.want + ":/a /mnt"
		if got := volume.MountCommand("/a", known); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A TLS client must mount by a name that the administrator's certificate has.
func TestMountCommandWithOwnCertificate(t *testing.T) {
	principals := []string{"nfs/a.example.com@EXAMPLE.COM", "nfs/b.example.com@EXAMPLE.COM"}
	for _, tt := range []struct {
		options, hostnames, certified string
		want                          string
	}{
		{"xprtsec=tls", "", "nfs.example.com", "nfs.example.com"},
		{"xprtsec=tls", "files", "localhost.localdomain *.example.com 10.9.9.9 nfs.example.com", "nfs.example.com"},
		{"xprtsec=tls", "files files.example.com", "www.example.com *.example.com", "files.example.com"},
		{"xprtsec=mtls", "files", "www.example.com 10.0.0.50", "10.0.0.50"},
		{"xprtsec=tls", "files", "*.example.com", "files"},
		{"sec=krb5,xprtsec=tls", "", "b.example.com", "b.example.com"},
		{"sec=krb5", "", "b.example.com", "a.example.com"},
	} {
		volume := VolumeSpec{
			Listen:    "10.0.0.50:2049",
			Address:   Address{Kind: AddressListen},
			Hostnames: strings.Fields(tt.hostnames),
			Exports:   []Export{{Path: "/a", Clients: []Client{{Match: "*", Options: strings.Split(tt.options, ",")}}}},
		}
		known := ServerNames{Principals: principals, Certified: strings.Fields(tt.certified)}
		want := "mount -t nfs -o vers=4.2," + tt.options + " " + tt.want + ":/a /mnt"
		if got := volume.MountCommand("/a", known); got != want {
			t.Errorf("%+v: got %q, want %q", tt, got, want)
		}
	}
}
