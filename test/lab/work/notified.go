package work

import (
	"context"
	"fmt"
	"net"

	"holdfast/internal/rpc"
	"holdfast/internal/xdr"
)

func init() { registry["notified"] = with(notified) }

// notified waits until sm-notify says, by UDP, that a server has restarted, and returns that
// server's name.
func notified(ctx context.Context, _ struct{}, _ func(any)) (any, error) {
	c, err := net.ListenPacket("udp4", fmt.Sprintf(":%d", localPort))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	for packet := make([]byte, 2048); ; {
		n, from, err := c.ReadFrom(packet)
		if err != nil {
			return nil, err
		}
		var call rpc.Call
		if err := rpc.ParseCall(packet[:n], &call); err != nil {
			return nil, err
		}
		if call.Prog == rpc.ProgNSM {
			return xdr.NewDecoder(call.Args).String(1024), nil
		}
		var e xdr.Encoder
		rpc.AppendAccepted(&e, call.XID, rpc.Success)
		e.Uint32(localPort) // it has asked where the status monitor is
		if _, err := c.WriteTo(e.Bytes(), from); err != nil {
			return nil, err
		}
	}
}
