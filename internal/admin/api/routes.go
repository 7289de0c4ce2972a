package api

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"

	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// route is one thing that can be asked of a node. docs/api.md is made from these.
type route struct {
	pattern string // of http.ServeMux
	right   cluster.Right
	does    string // what it does, with its parameters in backquotes
	serve   http.HandlerFunc
	// takes and gives are values of the JSON's types, nil without.
	takes, gives any
	// stream: the body is as long as it is.
	stream bool
}

// handler lets those in who have the right.
func (rt *route) handler(w http.ResponseWriter, r *http.Request) {
	who := caller(r).Party
	if err := who.May(rt.right); err != nil {
		answer(w, nil, err)
		return
	}
	if !rt.stream {
		most := int64(maxBodyBytes)
		if who == cluster.PartyWitness {
			most = maxWitnessBytes
		}
		r.Body = http.MaxBytesReader(w, r.Body, most)
	}
	rt.serve(w, r)
}

// read is a route whose answer is one JSON value.
func read[T any](path string, right cluster.Right, does string, f func(r *http.Request) (T, error)) route {
	var gives T
	return route{pattern: "GET " + path, right: right, does: does, gives: gives, serve: func(w http.ResponseWriter, r *http.Request) {
		v, err := f(r)
		answer(w, v, err)
	}}
}

// act is a route that takes no body.
func act[T any](path string, right cluster.Right, does string, f func(r *http.Request) (T, error)) route {
	rt := read(path, right, does, f)
	rt.pattern = "POST " + path
	return rt
}

// order is a route that takes one JSON value, and answers with one.
func order[B, T any](path string, right cluster.Right, does string, f func(r *http.Request, b B) (T, error)) route {
	rt := act(path, right, does, func(r *http.Request) (v T, err error) {
		b, err := body[B](r)
		if err != nil {
			return v, err
		}
		return f(r, b)
	})
	var takes B
	rt.takes = takes
	return rt
}

// routes lists all that can be asked.
func routes(b Backend) []route {
	return slices.Concat(clusterRoutes(b), certificateRoutes(b), volumeRoutes(b), groupRoutes(b), pairRoutes(b), dataRoutes(b))
}

func clusterRoutes(b Backend) []route {
	return []route{
		read("/v1/status", cluster.RightStatus, "How the cluster is; with `local`, what this node alone knows.", func(r *http.Request) (Status, error) {
			// A witness asks each node itself, and must not make one ask all others.
			return b.Status(r.Context(), r.URL.Query().Has("local") || caller(r).Party == cluster.PartyWitness), nil
		}),
		read("/v1/state", cluster.RightRead, "What is configured, without secrets.", func(r *http.Request) (*cluster.State, error) { return b.State(r.Context()) }),
		read("/v1/events", cluster.RightRead, "The events after the one with the number `after`; with `wait`, the answer comes when there is one.", func(r *http.Request) ([]cluster.Event, error) {
			return events(b, r)
		}),
		read("/v1/doctor", cluster.RightRead, "What is wrong with the node's machine.", func(r *http.Request) ([]doctor.Result, error) { return b.Doctor(r.Context()) }),
		order("/v1/commands", cluster.RightStatus, "Changes what is configured. The answer comes when the node has applied it; with `wait`, when clients see the effect.", func(r *http.Request, cmd cluster.Command) (cluster.Result, error) {
			return command(b, r, cmd)
		}),
		order("/v1/can-serve", cluster.RightChange, "Whether the nodes that keep a volume, or may be given it, could serve it as described; with `here`, only this node.", func(r *http.Request, spec config.VolumeSpec) ([]ServeCheck, error) {
			return b.CanServe(r.Context(), spec, r.URL.Query().Has("here"))
		}),
		read("/v1/copies", cluster.RightRead, "The node's own copies of volumes, as they could go on if the others are lost.", func(*http.Request) ([]LastCopy, error) { return b.Copies(), nil }),
		recoverRoute(b),
	}
}

// command executes a command of the cluster, if the caller may.
func command(b Backend, r *http.Request, cmd cluster.Command) (res cluster.Result, err error) {
	who := caller(r)
	if err := who.Party.May(cmd.Needs(who.Node)); err != nil {
		return res, err
	}
	if cmd.AddToken != nil && who.Node == 0 {
		cmd.AddToken.Issuer = who.Serial
	}
	res, err = b.Do(r.Context(), who.Name, cmd)
	if err == nil && res.Error == "" && r.URL.Query().Has("wait") {
		awaitEffect(r.Context(), b, &cmd)
	}
	return res, err
}

func certificateRoutes(b Backend) []route {
	return []route{
		order("/v1/tokens", cluster.RightCertify, "Makes a token with which one machine can join.", func(r *http.Request, req TokenRequest) (TokenResult, error) {
			req.Issuer = caller(r).Serial
			return b.Token(r.Context(), caller(r).Name, req)
		}),
		order("/v1/certificates/node", cluster.RightRenew, "Renews the certificate of the node that asks.", func(r *http.Request, req CertificateRequest) (CertificateResult, error) {
			return b.NodeCertificate(r.Context(), caller(r).Node, req.Request)
		}),
		order("/v1/certificates/admin", cluster.RightCertify, "Signs an administrator's certificate.", func(r *http.Request, req CertificateRequest) (CertificateResult, error) {
			req.Issuer = caller(r).Serial
			return b.AdminCertificate(r.Context(), caller(r).Name, req)
		}),
	}
}

func volumeRoutes(b Backend) []route {
	return []route{
		act("/v1/volumes/{volume}/check", cluster.RightChange, "Compares the copies of a volume.", func(r *http.Request) (CheckResult, error) {
			return b.Check(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		order("/v1/volumes/{volume}/replicate", cluster.RightChange, "Moves a volume from the storage of its failover group to the nodes' own disks. The answer comes when it has its first copy there.", func(r *http.Request, q ReplicateRequest) (Replicated, error) {
			return b.Replicate(r.Context(), caller(r).Name, r.PathValue("volume"), q)
		}),
		act("/v1/volumes/{volume}/transfer", cluster.RightChange, "Moves a volume to the node `to`, or to the best one without. The answer comes when that serves.", func(r *http.Request) (TransferResult, error) {
			return b.Transfer(r.Context(), caller(r).Name, r.PathValue("volume"), r.URL.Query().Get("to"))
		}),
		read("/v1/volumes/{volume}/explain", cluster.RightRead, "Why a volume is where it is.", func(r *http.Request) (Explanation, error) {
			return b.Explain(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		read("/v1/volumes/{volume}/locks", cluster.RightRead, "The locks, share reservations and delegations that clients hold.", func(r *http.Request) ([]LockStatus, error) {
			return b.Locks(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		act("/v1/volumes/{volume}/clients/{client}/release", cluster.RightChange, "Drops a client by its number, or all clients of a machine by its name or address, with all that they hold.", func(r *http.Request) ([]ClientStatus, error) {
			return b.Release(r.Context(), caller(r).Name, r.PathValue("volume"), r.PathValue("client"))
		}),
		read("/v1/volumes/{volume}/leader", cluster.RightRead, "Who leads a volume, as soon as that is another node than number `known`; otherwise after a few seconds.", func(r *http.Request) (res LeaderResult, err error) {
			known, err := number(r, "known", "of a node")
			if err != nil {
				return res, err
			}
			return b.Leader(r.Context(), r.PathValue("volume"), known)
		}),
		read("/v1/volumes/{volume}/sums", cluster.RightData, "Checksums of the files, by inode, that the node's copy had at the `index` of a check.", func(r *http.Request) (map[uint64]uint32, error) {
			index, err := number(r, "index", "of a check")
			if err != nil {
				return nil, err
			}
			return b.FileSums(r.PathValue("volume"), index), nil
		}),
	}
}

// dataRoutes move whole volumes, as streams and not as JSON.
func dataRoutes(b Backend) []route {
	return []route{
		{
			pattern: "GET /v1/volumes/{volume}/backup", right: cluster.RightData,
			does:  "Streams a backup: what changed after the index `since`, or all without; with `here`, of this node's copy, in whatever state with `as-is`; `kept` names a copy that was put aside.",
			serve: func(w http.ResponseWriter, r *http.Request) { backup(b, w, r) },
		},
		{
			pattern: "POST /v1/restore", right: cluster.RightData, stream: true,
			does:  "Makes a volume from backups, a full one and those that continue it, one after the other in the body. The header `" + headerVolume + "` has its specification; with `take_over=true` it takes the place of the one that was backed up.",
			serve: func(w http.ResponseWriter, r *http.Request) { restore(b, w, r) },
		},
	}
}

func restore(b Backend, w http.ResponseWriter, r *http.Request) {
	var spec config.VolumeSpec
	if err := json.Unmarshal([]byte(r.Header.Get(headerVolume)), &spec); err != nil {
		answer(w, nil, Errorf(http.StatusBadRequest, "read the volume's specification: %v", err))
		return
	}
	o := RestoreOptions{TakeOver: r.URL.Query().Get("take_over") == "true"}
	answer(w, struct{}{}, b.Restore(r.Context(), caller(r).Name, spec, o, r.Body))
}

// number reads a parameter that is one; of says of what.
func number(r *http.Request, name, of string) (uint64, error) {
	text := r.URL.Query().Get(name)
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, Errorf(http.StatusBadRequest, "%s=%s: want the number %s", name, text, of)
	}
	return n, nil
}
