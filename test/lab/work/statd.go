package work

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func init() {
	registry["statd"] = with(statd)
	registry["restarted"] = with(restarted)
}

const (
	// localPort is the rpcbind port. The fake status monitor listens there too.
	localPort = 111

	procSet     = 1 // rpcbind procedure
	procUnset   = 2
	procGetPort = 3 // GETADDR in versions 3 and 4
	protoTCP    = 6
	protoUDP    = 17
)

// nsmState is the NSM state number, which increases each time the machine restarts.
var nsmState atomic.Int32

func init() { nsmState.Store(1) }

// ports stands in for rpcbind and rpc.statd, without which the kernel does not lock NFSv3 files.
type ports struct {
	mu        sync.Mutex
	byProgram map[uint32]uint32 // TCP ports, by program
}

// statd emits an event when it is ready, and runs until ctx is done.
func statd(ctx context.Context, _ struct{}, emit func(any)) (any, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", fmt.Sprintf(":%d", localPort))
	if err != nil {
		return nil, err
	}
	emit(struct{}{})

	handler := &ports{byProgram: map[uint32]uint32{rpc.ProgNSM: localPort}}
	server := rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: handler}})
	return nil, server.Serve(ctx, listener)
}

// Handle accepts every registration and monitoring request.
func (p *ports) Handle(conn *rpc.Conn, rec rpc.Record) {
	defer rec.Done()

	var call rpc.Call
	if err := rpc.ParseCall(rec.Bytes(), &call); err != nil {
		conn.Fail(err)
		return
	}

	var reply xdr.Encoder
	rpc.AppendAccepted(&reply, call.XID, rpc.Success)
	switch {
	case call.Proc == 0: // the NULL procedure has no result
	case call.Prog == rpc.ProgNSM:
		reply.Uint32(0) // monitoring succeeded
		reply.Uint32(uint32(nsmState.Load()))
	default:
		p.answer(&call, &reply)
	}
	_ = conn.Send(reply.Bytes()) // the kernel retries
}

// answer carries out a call to rpcbind, and appends its result to the reply.
func (p *ports) answer(call *rpc.Call, reply *xdr.Encoder) {
	p.mu.Lock()
	defer p.mu.Unlock()

	d := xdr.NewDecoder(call.Args)
	prog := d.Uint32()
	d.Uint32() // the program's version
	var tcp bool
	var port uint32
	// Version 2 gives the protocol and the port as numbers, and later versions as strings (RFC
	// 1833).
	if call.Vers == 2 {
		tcp = d.Uint32() == protoTCP
		port = d.Uint32()
	} else {
		tcp = d.String(100) == "tcp"
		port = portIn(d.String(100))
	}

	switch {
	case call.Proc == procSet && tcp:
		p.byProgram[prog] = port
	case call.Proc == procUnset && tcp && prog != rpc.ProgNSM:
		delete(p.byProgram, prog)
	case call.Proc == procGetPort && call.Vers == 2:
		reply.Uint32(p.byProgram[prog])
		return
	case call.Proc == procGetPort:
		reply.String(fmt.Sprintf("127.0.0.1.%d.%d", p.byProgram[prog]>>8, p.byProgram[prog]&0xff))
		return
	}
	reply.Bool(true) // SET and UNSET always succeed
}

// portIn returns the port in a universal address, which ends with the port's two bytes in decimal.
func portIn(universal string) uint32 {
	parts := strings.Split(universal, ".")
	if len(parts) < 2 {
		return 0
	}
	high, _ := strconv.Atoi(parts[len(parts)-2])
	low, _ := strconv.Atoi(parts[len(parts)-1])
	return uint32(high<<8 | low)
}

// RestartedArgs describes the notification that a machine sends after a restart.
type RestartedArgs struct {
	Server string // the server's IP address
	Name   string
	State  int32
	// Forged means that another machine sends the notification and must get no reply.
	Forged bool
}

// forgedTimeout is how long to wait for a reply to a forged notification.
const forgedTimeout = 2 * time.Second

// restarted sends SM_NOTIFY over UDP, as sm-notify does, and waits for the reply.
func restarted(ctx context.Context, args RestartedArgs, _ func(any)) (any, error) {
	if !args.Forged {
		nsmState.Store(args.State)
	}

	const portmapVersion, nsmVersion = 2, 1
	reply, err := ask(ctx, args.Server, localPort, rpc.ProgPortmap, portmapVersion, procGetPort, func(e *xdr.Encoder) {
		e.Uint32(rpc.ProgNSM)
		e.Uint32(nsmVersion)
		e.Uint32(protoUDP)
		e.Uint32(0) // port, which is ignored
	})
	if err != nil {
		return nil, err
	}
	port := xdr.NewDecoder(reply).Uint32()

	const procNotify = 6
	if args.Forged {
		limited, cancel := context.WithTimeout(ctx, forgedTimeout)
		defer cancel()
		ctx = limited
	}
	_, err = ask(ctx, args.Server, port, rpc.ProgNSM, nsmVersion, procNotify, func(e *xdr.Encoder) {
		e.String(args.Name)
		e.Uint32(uint32(args.State))
	})

	if args.Forged && err == nil {
		return nil, errors.New("a forged notice is answered")
	}
	if args.Forged && errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, nil
	}
	return nil, err
}

// retryInterval is how long to wait for a reply before repeating a call, as sm-notify does.
const retryInterval = time.Second

// ask makes a call over UDP from a reserved port, as servers require.
func ask(ctx context.Context, server string, port, prog, vers, proc uint32, args func(e *xdr.Encoder)) ([]byte, error) {
	dialer := net.Dialer{LocalAddr: &net.UDPAddr{Port: 999}}
	conn, err := dialer.DialContext(ctx, "udp4", fmt.Sprintf("%s:%d", server, port))
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	var request xdr.Encoder
	rpc.AppendCall(&request, 1 /* xid */, prog, vers, proc, &rpc.Auth{})
	args(&request)

	reply := make([]byte, 1024)
	var received int
	err = os.ErrDeadlineExceeded // until there is a reply
	for errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() == nil {
		if err := conn.SetDeadline(time.Now().Add(retryInterval)); err != nil {
			return nil, err
		}
		if _, err := conn.Write(request.Bytes()); err != nil {
			return nil, err
		}
		received, err = conn.Read(reply)
	}
	if err != nil {
		return nil, fmt.Errorf("program %d at port %d does not answer: %w", prog, port, err)
	}

	_, results, err := rpc.ParseReply(reply[:received])
	return results, err
}
