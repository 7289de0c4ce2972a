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
		if rule, ok := req.Rule(export); ok != (export%2 == 1) || (ok && rule.Export != export) {
			t.Fatalf("export %d: %+v, %v", export, rule, ok)
		}
	}
}
