package core

import (
	"bytes"
	"encoding/hex"
	"testing"
)

// TestContextsAreFrozen pins the bytes that members of different releases exchange. Each context
// has an open end, so more information needs a new type of message.
func TestContextsAreFrozen(t *testing.T) {
	said := testimony{
		term:      2,
		lastIndex: 3,
		Succession: Succession{
			From:       1,
			LastServed: 6,
			Campaigned: 5,
			DiskHungNS: 6,
			Gone:       true,
			Resigned:   true,
			Note:       "n",
		},
	}
	for _, tt := range []struct {
		got  []byte
		want string
	}{
		{
			heartbeat{1, 2, []ack{{3, 4}}}.encode(),
			"0000000000000001" + "0000000000000002" + "0000000000000003" + "0000000000000004",
		},
		{
			echo{1, peerReport{2, 3, flagRecovering, 1, []byte("r")}}.encode(),
			"0000000000000001" + "0000000000000002" + "0000000000000003" + "22" + "72",
		},
		{
			said.append(encodeResignation(2, true), 10),
			"0201" + "0000000000000001" + "0000000000000002" + "0000000000000003" + "0000000000000004" +
				"0000000000000005" + "0000000000000006" + "0d" + "6e",
		},
		{
			order{to: 1, join: 2, acked: 3, sums: appendSum(nil, 4)}.encode(),
			"0000000000000001" + "0000000000000002" + "0000000000000003" + "00000004",
		},
		{appendSum(encodeNonce(1), 2), "0000000000000001" + "00000002"},
	} {
		if got := hex.EncodeToString(tt.got); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}

func FuzzOrder(f *testing.F) {
	f.Add(order{to: 1, join: 2, acked: 3, sums: appendSum(nil, 4)}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, ok := decodeOrder(b); ok && !bytes.Equal(got.encode(), b) {
			t.Errorf("%x became %x", b, got.encode())
		}
	})
}
