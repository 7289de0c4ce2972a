package volume

import (
	"testing"

	"holdfast/internal/wire/exportfs"
)

func TestRuleAmongMany(t *testing.T) {
	var req Request
	for i := range uint32(5000) {
		req.Rules = append(req.Rules, exportfs.Rule{Export: 2*i + 1})
	}

	for export := range uint32(10_001) {
		rule, ok := req.Rule(export)
		wantFound := export%2 == 1
		wrongRule := ok && rule.Export != export
		if ok != wantFound || wrongRule {
			t.Fatalf("export %d: got %+v, found %t; want found %t, and no other export's rule",
				export, rule, ok, wantFound)
		}
	}
}
