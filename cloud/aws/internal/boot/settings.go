// Package boot turns an instance into a one-node cluster whose whole state is on an EBS volume, and
// reports the node's health to Auto Scaling and CloudWatch.
package boot

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/ebs"
	"holdfast/cloud/aws/internal/publish"
	"holdfast/internal/cluster/config"
)

// Settings are the flags of `holdfast-aws boot`.
type Settings struct {
	Volume    string `json:"volume,omitempty"`
	VolumeTag string `json:"volume_tag,omitempty"`
	Mount     string `json:"mount"`

	// These apply only to the first use of the disk.
	Adopt   string   `json:"adopt,omitempty"`
	Format  bool     `json:"format,omitempty"`
	Clients []string `json:"clients,omitempty"`

	Route   string `json:"route,omitempty"`
	Address string `json:"address,omitempty"`
	DNSName string `json:"dns_name,omitempty"`
	DNSZone string `json:"dns_zone,omitempty"`
	DNSTTL  int    `json:"dns_ttl"`

	// OtherZone is the greatest age of a snapshot that may replace the EBS volume when its zone has
	// failed. If it is 0, the volume is never copied to another zone.
	OtherZone      time.Duration `json:"other_zone_ns,omitempty"`
	Wait           time.Duration `json:"wait_ns"`
	UnhealthyAfter time.Duration `json:"unhealthy_after_ns"`
}

// Validate returns an error that names the flag to correct.
func (s *Settings) Validate() error {
	namesVolumeOnce := (s.Volume != "") != (s.VolumeTag != "")
	validMount := filepath.IsAbs(s.Mount) && filepath.Clean(s.Mount) == s.Mount && s.Mount != "/"
	adoptsFileOnDisk := filepath.IsLocal(s.Adopt) && filepath.Clean(s.Adopt) != "."
	allowsFirstUse := s.Adopt != "" || s.Format
	hasClients := len(s.Clients) > 0

	switch {
	case !namesVolumeOnce:
		return errors.New("specify the EBS volume with either --volume or --volume-tag")
	case s.Volume != "" && !amazon.IsID("vol", s.Volume):
		return fmt.Errorf("--volume: %q is not the ID of a volume, such as vol-0123456789abcdef0", s.Volume)
	case s.VolumeTag != "" && !validTag(s.VolumeTag):
		return errors.New("--volume-tag: write KEY=VALUE without wildcards, such as Name=nfs-master-volume")
	case !validMount:
		return errors.New("--mount: specify the absolute path of a directory, such as /mnt/nfs")
	case s.Adopt != "" && s.Format:
		return errors.New("--adopt is for a disk with files, and --format for a blank one; use one of them")
	case s.Adopt != "" && !adoptsFileOnDisk:
		return errors.New("--adopt: name a file relative to the top of the disk, such as .NFSMASTER")
	case allowsFirstUse != hasClients:
		return errors.New("the first use of a disk needs --client together with --adopt or --format; " +
			"later, `holdfast export` changes the clients")
	case s.Route != "" && s.Address != "":
		return errors.New("use either --route or --address")
	case s.Route == "" && s.Address == "" && s.DNSName == "":
		return errors.New("specify how clients find the server: --route, --address or --dns-name")
	case (s.DNSName == "") != (s.DNSZone == ""):
		return errors.New("--dns-name and --dns-zone need each other")
	case s.Address != "" && s.OtherZone != 0:
		return errors.New("--address cannot leave its zone; with --other-zone, use --route or --dns-name")
	case s.OtherZone < 0 || s.Wait <= 0 || s.UnhealthyAfter <= 0:
		return errors.New("--other-zone, --wait and --unhealthy-after must be positive")
	}

	for _, rule := range s.Clients {
		if _, err := config.ParseClient(rule); err != nil {
			return fmt.Errorf("--client %s: %w", rule, err)
		}
	}

	_, err := s.targets()
	return err
}

// validTag reports whether tag is KEY=VALUE, without wildcards or a key that AWS reserves.
func validTag(tag string) bool {
	key, value, _ := strings.Cut(tag, "=")
	if key == "" || value == "" {
		return false
	}
	return !strings.ContainsAny(value, `*?\`) && !strings.HasPrefix(key, "aws:")
}

// floatingIP returns the value of --route or --address, which exclude each other, or "".
func (s *Settings) floatingIP() string { return s.Route + s.Address }

// Selector returns the selector of the EBS volume.
func (s *Settings) Selector() ebs.Selector {
	key, value, _ := strings.Cut(s.VolumeTag, "=")
	return ebs.Selector{ID: s.Volume, Key: key, Value: value}
}

// agentCall is a resource agent with its parameters.
type agentCall struct {
	name string
	with []string
}

// agents returns the resource agents that lead clients to this instance: one for the floating
// address, if there is one, and then one for the DNS name, if there is one.
func (s *Settings) agents() (all []agentCall) {
	record := agentCall{
		name: "aws-route53",
		with: []string{"zone=" + s.DNSZone, "name=" + s.DNSName, "ttl=" + strconv.Itoa(s.DNSTTL)},
	}

	if ip := s.floatingIP(); ip != "" {
		name := "aws-route"
		if s.Address != "" {
			name = "aws-address"
		}
		all = append(all, agentCall{name: name, with: []string{"ip=" + ip}})
		record.with = append(record.with, "ip="+ip)
	}

	if s.DNSName != "" {
		all = append(all, record)
	}
	return all
}

// targets returns what each of the resource agents publishes, in the order of Settings.agents.
func (s *Settings) targets() (all []publish.Target, err error) {
	for _, agent := range s.agents() {
		target, err := publish.FindAgent(agent.name).Parse(agent.with)
		if err != nil {
			return nil, err
		}
		all = append(all, target)
	}
	return all, nil
}

// setAddress makes a volume's address match the settings on an instance with the given primary
// address and interface.
func (s *Settings) setAddress(spec *config.VolumeSpec, primaryIP netip.Addr, device string) {
	agent := s.agents()[0] // Server.publish takes care of any other.
	spec.Address = config.Address{
		Kind:     config.AddressListen,
		Lifetime: spec.Address.Lifetime,
		Agent:    publish.Provider + ":" + agent.name,
		With:     agent.with,
	}

	// With only a DNS name there is no floating address, and clients use the instance's own.
	listenIP := primaryIP
	if ip, err := netip.ParseAddr(s.floatingIP()); err == nil {
		listenIP = ip
		spec.Address.Kind = config.AddressAgent
		spec.Address.IP = config.Prefix(netip.PrefixFrom(ip, ip.BitLen()))
		spec.Address.Device = device
	}
	spec.Listen = netip.AddrPortFrom(listenIP, config.DefaultNFSPort).String()
}

// Permissions lists the calls that an instance with these valid settings makes.
func (s *Settings) Permissions(scope amazon.Scope) []amazon.Permission {
	all := s.Selector().Permissions(scope, s.OtherZone)
	targets, _ := s.targets() // Validate has checked them.
	for _, target := range targets {
		all = append(all, target.Permissions(scope)...)
	}
	return append(all, healthPermissions(scope)...)
}
