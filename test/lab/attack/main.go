// Command attack attacks a volume and measures the impact on a legitimate client. It prints a table
// row for each attack and exits with code 1 if any attack succeeded.
//
// It uses three local addresses: the bystander's, which may use the export /secret, a neighbor's,
// which may use /pub, and that of an unauthorized client, which no export allows.
package main

import (
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"
)

// field is the environment in which the attacks run.
type field struct {
	server                        string // host:port
	bystander, neighbor, outsider netip.Addr
	// root and file are the bystander's file handles.
	root, file []byte
}

// attack is an action that must neither succeed nor affect other clients.
type attack struct {
	attacker, what string
	// run continues until the context is done, and returns an error if the attack succeeded.
	run func(context.Context, *field) error
}

func main() {
	server := flag.String("server", "", "`address` of the volume")
	from := flag.String("from", "", "`addresses` of the bystander, the neighbor and the unlisted client")
	each := flag.Duration("each", 3*time.Second, "how long each attack lasts")
	match := flag.String("match", "", "only the attacks that this `text` is a part of")
	do := flag.Int("do", -1, "do this attack only, and measure nothing")
	handles := flag.String("handles", "", "file `handles` of the bystander's, for -do")
	flag.Parse()
	f, err := newField(*server, *from, *handles)
	switch {
	case err != nil:
	case *do >= 0:
		ctx, cancel := context.WithTimeout(context.Background(), *each)
		defer cancel()
		err = attacks[*do].run(ctx, f)
	default:
		err = f.measure(context.Background(), *each, *match)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func newField(server, from, handles string) (*field, error) {
	f := &field{server: server}
	for i, text := range strings.SplitN(from, ",", 3) {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return nil, err
		}
		*[]*netip.Addr{&f.bystander, &f.neighbor, &f.outsider}[i] = addr
	}
	root, file, _ := strings.Cut(handles, ",")
	var err error
	if f.root, err = hex.DecodeString(root); err != nil {
		return nil, err
	}
	f.file, err = hex.DecodeString(file)
	return f, err
}
