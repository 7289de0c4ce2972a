package node

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
)

func TestFullDiskIsNoReasonToReplaceANode(t *testing.T) {
	for cause, wantReplace := range map[error]bool{syscall.ENOSPC: false, syscall.EDQUOT: false, syscall.EIO: true} {
		remedy := remedyForOpening("a", fmt.Errorf("open its log: %w", cause))
		if strings.Contains(remedy, "holdfast node replace a") != wantReplace {
			t.Errorf("after %q, the remedy is %q; want advice to replace the node: %t", cause, remedy, wantReplace)
		}
	}
}
