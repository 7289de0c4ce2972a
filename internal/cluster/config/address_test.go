package config

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// TestMoreAddresses parses volumes with several addresses and checks their mount addresses.
func TestMoreAddresses(t *testing.T) {
	for name, tt := range map[string]struct{ address, listen, mounts, listens string }{
		"one": {`{kind: ip, ip: 10.0.0.50/24}`, "", "10.0.0.50:2049", "10.0.0.50:2049"},
		"two networks": {
			`{kind: ip, ip: 10.0.0.50/24, also: [10.1.0.50/24]}`,
			"",
			"10.0.0.50:2049 10.1.0.50:2049",
			"10.0.0.50:2049 10.1.0.50:2049",
		},
		"both families": {
			`{kind: ip, ip: 10.0.0.50/24, also: ["fd00::50/64"]}`,
			"10.0.0.50:2050",
			"10.0.0.50:2050 [fd00::50]:2050",
			"10.0.0.50:2050 [fd00::50]:2050",
		},
		"one listener": {
			`{kind: ip, ip: 10.0.0.50/24, also: ["fd00::50/64", 10.1.0.50/24]}`,
			"[::]:2049",
			"10.0.0.50:2049 [fd00::50]:2049 10.1.0.50:2049",
			"[::]:2049 [::]:2049 [::]:2049",
		},
		"none that move": {`{kind: listen}`, "127.0.0.1:2049", "127.0.0.1:2049", "127.0.0.1:2049"},
		"several that do not move": {
			`{kind: listen, also: ["::1/128"]}`,
			"127.0.0.1:2049",
			"127.0.0.1:2049 [::1]:2049",
			"127.0.0.1:2049 [::1]:2049",
		},
	} {
		t.Run(name, func(t *testing.T) {
			text := "volumes:\n  - name: v\n    address: " + tt.address + "\n    exports: []\n"
			if tt.listen != "" {
				text += "    listen: \"" + tt.listen + "\"\n"
			}

			v := mustParseSpec(t, text).Volumes[0]
			var listens []string
			for _, m := range v.Mounts() {
				listens = append(listens, m.Listen.String())
			}

			if mounts := fmt.Sprint(v.MountAddrs()); mounts != "["+tt.mounts+"]" {
				t.Errorf("clients mount %s, want %s", mounts, tt.mounts)
			}
			if got := strings.Join(listens, " "); got != tt.listens {
				t.Errorf("listens at %s, want %s", got, tt.listens)
			}
		})
	}
}

// TestMoreAddressesStored checks how additional addresses are stored, and that a single address is
// still stored in the original format.
func TestMoreAddressesStored(t *testing.T) {
	const text = `volumes: [{name: v, address: {kind: ip, ip: 10.0.0.50/24, ` +
		`also: [10.1.0.50/24, {ip: 10.2.0.50/24, device: eth2}]}, exports: []}]`
	a := mustParseSpec(t, text).Volumes[0].Address

	for _, want := range []string{
		`{"kind":"ip","ip":"10.0.0.50/24","lifetime":"3s",` +
			`"also":[{"ip":"10.1.0.50/24"},{"ip":"10.2.0.50/24","device":"eth2"}]}`,
		`{"kind":"ip","ip":"10.0.0.50/24","lifetime":"3s"}`,
	} {
		got, err := json.Marshal(a)
		if err != nil || string(got) != want {
			t.Errorf("%s, %v\nwant %s", got, err, want)
		}

		var again Address
		if err := json.Unmarshal(got, &again); err != nil || !again.Equal(&a) {
			t.Errorf("%s is read as %+v, %v; want %+v", got, again, err, a)
		}
		a.Also = nil
	}
}

// TestMoreAddressesDiffer checks how Diff reports address changes.
func TestMoreAddressesDiffer(t *testing.T) {
	spec := func(address string) *Spec {
		return mustParseSpec(t, "volumes: [{name: v, address: {kind: ip, "+address+"}, exports: []}]")
	}
	for name, tt := range map[string]struct{ old, next, want string }{
		"one more": {
			"ip: 10.0.0.50/24", "ip: 10.0.0.50/24, also: [10.1.0.50/24]", "+ volumes[v].address.also: 10.1.0.50/24\n",
		},
		"one less": {"ip: 10.0.0.50/24, also: [10.1.0.50/24]", "ip: 10.0.0.50/24",
			"- volumes[v].address.also: 10.1.0.50/24\n" +
				"  ! clients that mounted 10.1.0.50:2049 must mount another address\n"},
		"exchanged": {"ip: 10.0.0.50/24, also: [10.1.0.50/24]", "ip: 10.1.0.50/24, also: [10.0.0.50/24]",
			"~ volumes[v].address.ip: 10.0.0.50/24 -> 10.1.0.50/24\n" +
				"~ volumes[v].address.also: 10.1.0.50/24 -> 10.0.0.50/24\n" +
				"~ volumes[v].listen: 10.0.0.50:2049 -> 10.1.0.50:2049\n"},
		"on a device": {
			"ip: 10.0.0.50/24, also: [10.1.0.50/24]", "ip: 10.0.0.50/24, also: [{ip: 10.1.0.50/24, device: eth1}]",
			"~ volumes[v].address.also: 10.1.0.50/24 -> 10.1.0.50/24 on eth1\n",
		},
	} {
		if got := Render(Diff(spec(tt.old), spec(tt.next))); got != tt.want {
			t.Errorf("%s:\n%swant\n%s", name, got, tt.want)
		}
	}
}
