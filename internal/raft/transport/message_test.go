package transport

import (
	"bufio"
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/raft/v3/raftpb"
)

func sampleMessages() []raftpb.Message {
	return []raftpb.Message{
		{Type: raftpb.MsgHeartbeat, From: 1, To: 2, Term: 3, Commit: 4, Context: []byte("0123456789abcdef")},
		{Type: raftpb.MsgAppResp, From: 2, To: 1, Term: 3, Index: 9, LogTerm: 2, Reject: true, RejectHint: 7},
		{Type: raftpb.MsgApp, From: 1, To: 2, Term: 3, Index: 9, LogTerm: 2, Commit: 8, Entries: []raftpb.Entry{
			{Index: 10, Term: 3, Data: []byte("first")},
			{Index: 11, Term: 3},
			{Index: 12, Term: 3, Type: raftpb.EntryConfChangeV2, Data: bytes.Repeat([]byte("x"), 5000)},
		}},
		{Type: 64, From: 1, To: 2, LogTerm: 99, Context: []byte("nonce...")},
	}
}

func frame(t testing.TB, group uint64, msg *raftpb.Message) []byte {
	t.Helper()
	bufs, n, err := AppendFrame(nil, group, msg)
	if err != nil {
		t.Fatal(err)
	}

	b := slices.Concat(bufs...)
	if len(b) != n {
		t.Fatalf("AppendFrame reported %d bytes, but made %d", n, len(b))
	}
	return b
}

func TestMessagesSurviveTheWire(t *testing.T) {
	for _, want := range sampleMessages() {
		b, err := readFrame(bufio.NewReader(bytes.NewReader(frame(t, 77, &want))), MaxFrameBytes)
		if err != nil {
			t.Fatal(err)
		}

		group, got, err := DecodeMessage(b)
		if err != nil || group != 77 {
			t.Fatalf("DecodeMessage: got group %d, %v; want 77", group, err)
		}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("the decoded message differs (-want +got):\n%s", d)
		}
	}
}

// TestEveryFieldIsCarried sets each field of a message in turn. A replica uses fields that Raft
// leaves empty, and the simulators do not encode messages, so they would not notice a lost field.
func TestEveryFieldIsCarried(t *testing.T) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[raftpb.Message]()) {
		var want raftpb.Message
		switch v := reflect.ValueOf(&want).Elem().FieldByIndex(field.Index); {
		case field.Name == "Snapshot" || field.Name == "Responses":
			continue // only in messages between Raft and its own replica
		case field.Name == "Entries":
			want.Entries = []raftpb.Entry{{Index: 1, Term: 2, Type: raftpb.EntryConfChange, Data: []byte("x")}}
		case v.Kind() == reflect.Slice:
			v.SetBytes([]byte("x"))
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.CanInt():
			v.SetInt(66)
		default:
			v.SetUint(1<<63 + 1)
		}

		_, got, err := DecodeMessage(frame(t, 1, &want)[frameHeaderBytes:])
		if d := cmp.Diff(want, got); err != nil || d != "" {
			t.Errorf("%s is not carried: error %v, difference (-want +got):\n%s", field.Name, err, d)
		}
	}
}

func TestPayloadIsNotCopied(t *testing.T) {
	msg := sampleMessages()[2]
	bufs, _, err := AppendFrame(nil, 1, &msg)
	if err != nil {
		t.Fatal(err)
	}
	last := bufs[len(bufs)-1]
	if &last[0] != &msg.Entries[2].Data[0] {
		t.Error("the data was copied on its way out")
	}

	b := slices.Concat(bufs...)[frameHeaderBytes:]
	_, got, err := DecodeMessage(b)
	if err != nil {
		t.Fatal(err)
	}
	if &got.Entries[2].Data[4999] != &b[len(b)-1] {
		t.Error("the data was copied on its way in")
	}
}

func TestMessagesThatCannotBeSent(t *testing.T) {
	for name, msg := range map[string]raftpb.Message{
		"gap":     {Type: raftpb.MsgApp, Index: 3, Entries: []raftpb.Entry{{Index: 5}}},
		"context": {Type: raftpb.MsgHeartbeat, Context: make([]byte, maxContextBytes+1)},
		"size":    {Type: raftpb.MsgApp, Entries: []raftpb.Entry{{Index: 1, Data: make([]byte, MaxFrameBytes)}}},
	} {
		if bufs, n, err := AppendFrame(nil, 1, &msg); err == nil || n != 0 || len(bufs) != 0 {
			t.Errorf("%s: got %d bytes, %v; want only an error", name, n, err)
		}
	}
}

func TestHugeFrame(t *testing.T) {
	huge := frame(t, 1, &sampleMessages()[2])
	huge[0] = 0xff
	if _, err := readFrame(bufio.NewReader(bytes.NewReader(huge)), MaxFrameBytes); !errors.Is(err, ErrBadFrame) {
		t.Errorf("a huge frame: got %v, want ErrBadFrame", err)
	}
}

func FuzzDecodeMessage(f *testing.F) {
	for _, msg := range sampleMessages() {
		f.Add(frame(f, 5, &msg)[frameHeaderBytes:])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		group, msg, err := DecodeMessage(b)
		if err != nil {
			if !errors.Is(err, ErrBadFrame) {
				t.Fatalf("DecodeMessage: got %v, want ErrBadFrame", err)
			}
			return
		}
		// A decoded message must encode to the same bytes.
		if again := frame(t, group, &msg)[frameHeaderBytes:]; !bytes.Equal(again, b) {
			t.Fatalf("%x decodes and encodes as %x, want the same bytes", b, again)
		}
	})
}

func BenchmarkFrame(b *testing.B) {
	msg := raftpb.Message{Type: raftpb.MsgApp, From: 1, To: 2, Term: 1, Index: 0}
	for i := range 16 {
		msg.Entries = append(msg.Entries, raftpb.Entry{Index: uint64(i + 1), Term: 1, Data: make([]byte, 4096)})
	}

	b.SetBytes(16 * 4096)
	b.ReportAllocs()
	var bufs [][]byte
	for b.Loop() {
		bufs, _, _ = AppendFrame(bufs[:0], 1, &msg)
	}
}
