package transport

import (
	"testing"

	"holdfast/internal/network/link"
)

func TestClassify(t *testing.T) {
	through := link.Path{Arrives: true}
	for name, test := range map[string]struct {
		evidence evidence
		want     LinkCode
		reached  bool
	}{
		"all is well": {evidence{path: through, connected: true}, LinkFine, true},
		"some are lost": {
			evidence{path: link.Path{Arrives: true, Loss: 0.2}, connected: true}, LinkLossy, true,
		},
		"hardly any are lost": {
			evidence{path: link.Path{Arrives: true, Loss: 0.01}, connected: true}, LinkFine, true,
		},
		"large ones are lost": {
			evidence{path: link.Path{Arrives: true, Loss: 0.2, LargeLost: true}, connected: true}, LinkSmall, true,
		},
		"nothing arrives any more":  {evidence{connected: true}, LinkSilent, false},
		"Holdfast does not run":     {evidence{refused: true}, LinkRefused, false},
		"one connection is missing": {evidence{path: through}, LinkSilent, false},
	} {
		if got := test.evidence.classify(); got != test.want || (Link{Code: got}).Reached() != test.reached {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
