package config

import "testing"

// A Kerberos client must mount by a name that the keytab has.
func TestKerberosMountCommand(t *testing.T) {
	const principals = "nfs/a.example.com@EXAMPLE.COM nfs/b.example.com@EXAMPLE.COM"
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
		if got := volume.MountCommand("/a", principals); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
