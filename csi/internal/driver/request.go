package driver

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
)

const (
	// claimsDir holds the exports of all claims.
	claimsDir = "/claims/"
	// sidecarPrefix starts the parameters that the sidecars add.
	sidecarPrefix = "csi.storage.k8s.io/"

	minBytes     = 1 << 20
	defaultBytes = 1 << 30
)

// exportOptions admit relays, and no client without a certificate. Pods may be root in their own
// claims, and bring their own groups.
var exportOptions = []string{"rw", "no_root_squash", "insecure", "no_manage_gids", "xprtsec=mtls"}

// plainName matches the names that can be used in a path as they are. Their length is limited so
// that a snapshot's ID, which holds the names of a claim and a snapshot, fits into CSI's 128 bytes.
var plainName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,55}$`)

// safeName returns name if it matches plainName, and otherwise a digest of it. The digest starts
// with an underscore, so it cannot collide with a plain name.
func safeName(name string) string {
	if plainName.MatchString(name) {
		return name
	}
	return fmt.Sprintf("_%.20x", sha256.Sum256([]byte(name)))
}

// exportFor returns the export that a request asks for.
func exportFor(req *csi.CreateVolumeRequest) (client.Export, error) {
	name := safeName(req.GetName())
	export := client.NewExport(claimsDir + name)
	if req.GetName() == "" || len(req.GetVolumeCapabilities()) == 0 {
		return export, missing("a name and capabilities")
	}

	export.Claim.Name = name
	export.Clients = []client.ExportClient{{Match: "*", Options: exportOptions}}

	// If the sidecar passes the name of the PersistentVolumeClaim, that one is recorded instead.
	params := req.GetParameters()
	if claim := params[sidecarPrefix+"pvc/name"]; claim != "" {
		export.Claim.Name = params[sidecarPrefix+"pvc/namespace"] + "/" + claim
	}

	if source := req.GetVolumeContentSource(); source != nil {
		export.Claim.Source = cmp.Or(source.GetSnapshot().GetSnapshotId(), source.GetVolume().GetVolumeId())
		if export.Claim.Source == "" {
			return export, missing("the ID of its source")
		}
	}

	for _, key := range slices.Sorted(maps.Keys(params)) {
		if remedy := setParameter(&export, key, params[key]); remedy != "" {
			return export, invalid("the StorageClass has the invalid parameter %s: %q; %s", key, params[key], remedy)
		}
	}

	size, sizeErr := sizeFor(req.GetCapacityRange())
	export.Quota.Size = size
	if err := checkCapabilities(req.GetVolumeCapabilities()...); err != nil {
		return export, err
	}
	return export, sizeErr
}

// setParameter applies a parameter of a StorageClass, or says how to correct it.
func setParameter(export *client.Export, key, value string) (remedy string) {
	switch key {
	case "uid":
		export.Owner, remedy = parseNumber[uint32](value, 32 /* bits */)
	case "gid":
		export.Group, remedy = parseNumber[uint32](value, 32 /* bits */)
	case "files":
		export.Quota.Files, remedy = parseNumber[uint64](value, 63 /* bits */)
	case "opsPerSecond":
		export.Limit.Ops, remedy = parseNumber[uint32](value, 32 /* bits */)
	case "bytesPerSecond":
		if err := export.Limit.Bytes.UnmarshalText([]byte(value)); err != nil {
			return `write a size, such as "50MiB"`
		}
	case "burst":
		if err := export.Limit.Burst.UnmarshalText([]byte(value)); err != nil {
			return `write a duration, such as "10s"`
		}
	case "audit":
		export.Audit = value // The cluster validates it.
	case "mode":
		if err := export.Mode.UnmarshalText([]byte(value)); err != nil {
			return `write an octal mode, such as "0770"`
		}
	case "clients":
		export.Clients = nil // The networks replace the default, which matches every address.
		for text := range strings.SplitSeq(value, ",") {
			network, err := netip.ParsePrefix(strings.TrimSpace(text))
			if err != nil {
				return `write networks, such as "10.0.0.0/24,10.0.1.0/24"`
			}
			export.Clients = append(export.Clients, client.ExportClient{
				Match:   network.Masked().String(),
				Options: exportOptions,
			})
		}
	default:
		if !strings.HasPrefix(key, sidecarPrefix) {
			return "use only uid, gid, mode, files, clients, opsPerSecond, bytesPerSecond, burst and audit"
		}
	}
	return remedy
}

// parseNumber parses the value of a numeric parameter, or says how to correct it.
func parseNumber[T uint32 | uint64](value string, bits int) (number T, remedy string) {
	n, err := strconv.ParseUint(value, 10, bits)
	if err != nil {
		return T(n), `write a number, such as "1000"`
	}
	return T(n), ""
}

// sizeFor returns the quota for a range of sizes, in which 0 means that a bound is not specified.
// The quota is the lower bound if there is one, and otherwise defaultBytes or the upper bound,
// whichever is smaller. It is never less than minBytes.
func sizeFor(sizes *csi.CapacityRange) (client.Size, error) {
	required := sizes.GetRequiredBytes()
	limit := sizes.GetLimitBytes()
	if required < 0 || limit < 0 {
		return 0, invalid("a size must not be negative")
	}

	wanted := int64(defaultBytes)
	if required > 0 {
		wanted = required
	} else if limit > 0 {
		wanted = min(limit, defaultBytes)
	}

	size := client.Size(max(wanted, minBytes))
	if !fits(size, sizes) {
		return 0, status.Errorf(codes.OutOfRange, "the claim needs at least %v, which exceeds its limit", size)
	}
	return size, nil
}

// fits reports whether size is within the range. A limit of 0 means that there is no upper bound.
func fits(size client.Size, sizes *csi.CapacityRange) bool {
	withinLimit := sizes.GetLimitBytes() == 0 || int64(size) <= sizes.GetLimitBytes()
	return int64(size) >= sizes.GetRequiredBytes() && withinLimit
}

// checkCapabilities returns an error unless a claim can be used in each of the given ways.
func checkCapabilities(all ...*csi.VolumeCapability) error {
	for _, capability := range all {
		switch {
		case capability.GetBlock() != nil:
			return invalid("Holdfast provides no block devices: use volumeMode Filesystem")
		case capability.GetMount() == nil ||
			capability.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_UNKNOWN:
			return missing("an access type and an access mode")
		}
		if _, err := parseMountOptions(capability.GetMount().GetMountFlags()); err != nil {
			return err
		}
	}
	return nil
}

// pageRequest is a request for part of a list.
type pageRequest interface {
	GetMaxEntries() int32
	GetStartingToken() string
}

// selectPage returns the requested part of a list in the order of its IDs, and the token for the
// next part, or "" at the end. A token is the ID of a part's first element rather than a position,
// so that no element is skipped if others are deleted meanwhile. selectPage modifies all.
func selectPage[T any](req pageRequest, all []T, id func(T) string) (part []T, next string, err error) {
	token := req.GetStartingToken()
	limit := int(req.GetMaxEntries())
	switch {
	case limit < 0:
		return nil, "", invalid("max_entries must not be negative")
	case token != "" && !strings.HasPrefix(token, "/"):
		// Every ID starts with a path. CSI prescribes the code Aborted for a bad token.
		return nil, "", status.Errorf(codes.Aborted, "invalid starting token %q", token)
	}

	all = slices.DeleteFunc(all, func(x T) bool { return id(x) < token })
	slices.SortFunc(all, func(a, b T) int { return cmp.Compare(id(a), id(b)) })
	if limit == 0 || len(all) <= limit {
		return all, "", nil
	}
	return all[:limit], id(all[limit]), nil
}
