package failover

import (
	"fmt"
	"log/slog"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/secret"
)

// PublishOrder tells a machine what to do with the resource agent of a volume's address. It comes
// from the local node, which takes Agent and With from its own copy of the cluster state. It
// therefore needs no cluster leader, as the volume itself does not.
type PublishOrder struct {
	Volume string   `json:"volume"`
	Agent  string   `json:"agent"`
	With   []string `json:"with,omitempty" secret:"parameter"`
	// Claim identifies the node's current leadership of the volume. It is empty if the node is not
	// serving the volume, and the agent must then be stopped.
	Claim string `json:"claim,omitempty"`
}

// PublishReport is a machine's progress with an order. Without a claim, the only possible problem
// is that the agent cannot run on this machine or cannot be stopped.
type PublishReport struct {
	Order PublishOrder `json:"order"`
	api.Publication
}

// Equal reports whether two orders are the same.
func (o *PublishOrder) Equal(p *PublishOrder) bool { return o.Claim == p.Claim && o.SameAgent(p) }

// SameAgent reports whether two orders differ at most in their claims.
func (o *PublishOrder) SameAgent(p *PublishOrder) bool {
	return o.Volume == p.Volume && o.Agent == p.Agent && slices.Equal(o.With, p.With)
}

// Format prints o without its secrets.
func (o PublishOrder) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(o)) }

// LogValue logs o without its secrets.
func (o PublishOrder) LogValue() slog.Value { return slog.StringValue(secret.Sprint(o)) }
