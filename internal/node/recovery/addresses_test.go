package recovery

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"holdfast/client/api"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

func TestSilentAddressHidesNoServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const served = "10.0.0.12:2049"
		network := platformtest.NewNetwork(t)
		self := network.NewMachine("10.0.0.1/24")
		network.NewMachine("10.0.0.10/24", "10.0.0.11/24").PowerOff()
		server := network.NewMachine("10.0.0.12/24")
		listener := platformtest.Listen(server.Context(t.Context()), t, served)
		defer listener.Close()

		var state cluster.State
		var planned plan
		prefix := func(ip string) config.Prefix { return config.Prefix(netip.MustParsePrefix(ip + "/24")) }
		addVolume := func(name, ip string, also ...config.ExtraAddress) {
			address := config.Address{Kind: config.AddressIP, IP: prefix(ip), Also: also}
			spec := config.VolumeSpec{Name: name, Listen: "0.0.0.0:2049", Address: address}
			state.Volumes = append(state.Volumes, cluster.Volume{Spec: spec})
			planned.Volumes = append(planned.Volumes, api.LastCopy{Volume: name})
		}
		addVolume("down", "10.0.0.10")
		addVolume("up", "10.0.0.11", config.ExtraAddress{IP: prefix("10.0.0.12")})

		new(Recoverer).checkAddresses(self.Context(t.Context()), &state, &planned)

		const want = served + ", the address of volume up"
		if len(planned.Objections) != 1 || !strings.Contains(planned.Objections[0], want) {
			t.Errorf("got the objections %q, want one about %s", planned.Objections, want)
		}
	})
}
