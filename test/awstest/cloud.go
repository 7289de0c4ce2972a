// Package awstest is a strict model of the parts of AWS that holdfast-aws uses. It refuses what AWS
// documents that it refuses, takes time to change states, answers queries with stale data, enforces
// an IAM policy, and fails on request. It does not use the SDK.
//
// The model's answers were written from the same reading of the API as the code that they test.
// With Cloud.Moto, the model therefore only refuses and delays: every change is repeated in moto,
// an independent implementation, and moto answers the queries.
package awstest

import (
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"
)

// Region is the model's only region. Its zones are Region+"a" and so on.
const Region = "us-west-2"

// Options configure a Cloud.
type Options struct {
	// Range is the VPC's address range.
	Range string
	// Delay is how long a change of state takes, and how long an answer stays cached.
	Delay time.Duration
	// Moto is the URL of a moto server, or empty.
	Moto string
	// Effect, if not nil, applies a change to the test's machines. It must not call the Cloud.
	Effect func(Effect)
}

// Effect is a change that has happened. Kind is route, assign, stop, start, attach, detach,
// snapshot or restore.
type Effect struct {
	Kind     string
	Instance *Instance
	// What is the address, volume or snapshot that has changed. Detail is the route table, the
	// device name, or the source of the copy.
	What, Detail string
}

// Cloud is one VPC with its instances, volumes and one hosted zone.
type Cloud struct {
	Options
	// VPC and HostedZone are IDs.
	VPC, HostedZone string

	t              testing.TB
	mu             sync.Mutex
	closed         bool
	ids            int
	subnets        map[netip.Prefix]string
	instances      []*Instance
	tables         []*table
	volumes        []*Volume
	snapshots      []*snapshot
	records        map[string]record
	volumesByToken map[string]*Volume // by client token
	downZone       string
	policy         *policy
	faults         map[string]*Fault
	cache          map[string]cached
	calls          []string
	metrics        []bool
}

// Instance is an EC2 instance with one interface. Use Cloud.Change to access its fields.
type Instance struct {
	ID, NIC, MAC, Zone, State string
	IP                        netip.Addr
	Subnet                    netip.Prefix
	Secondary                 []string
	SourceDestCheck           bool // the source/destination check
	Impaired                  bool
	// StaleState, if not empty, is the outdated state that queries return.
	StaleState string
	// Group is the Auto Scaling group, or empty.
	Group     string
	Unhealthy bool
}

// Volume is an EBS volume. Use Cloud.Change to access its fields.
type Volume struct {
	ID, Zone, State, Snapshot string
	Tags                      map[string]string
	MultiAttach               bool
	// FailSnapshots and FailCopies are the numbers of its next snapshots and copies that fail.
	FailSnapshots, FailCopies int
	// SnapshotTime is how much longer than the delay its snapshots take.
	SnapshotTime time.Duration
	// Holder is nil unless the volume is attached. Attachment is then its state.
	Holder             *Instance
	Attachment, Device string
}

type table struct {
	id      string
	gateway bool
	routes  map[string]*Instance
}

type snapshot struct {
	id, volume, state string
	startedAt         time.Time
	tags              map[string]string
}

type record struct{ kind, ttl, value string }

// New returns a cloud whose VPC has only its main route table.
func New(t testing.TB, options Options) *Cloud {
	cloud := &Cloud{
		Options:        options,
		t:              t,
		subnets:        map[netip.Prefix]string{},
		records:        map[string]record{},
		volumesByToken: map[string]*Volume{},
		faults:         map[string]*Fault{},
		cache:          map[string]cached{},
	}
	t.Cleanup(cloud.Close)

	cloud.VPC = cloud.create("vpc", "vpcId", query("CreateVpc", "CidrBlock", options.Range))

	// A VPC comes with its main table, so the table's ID is only looked up.
	listTables := query("DescribeRouteTables", "Filter.1.Name", "vpc-id", "Filter.1.Value.1", cloud.VPC)
	mainTable := cloud.create("rtb", "routeTableId", listTables)
	cloud.tables = []*table{{id: mainTable, routes: map[string]*Instance{}}}
	cloud.HostedZone = cloud.createZone()
	return cloud
}

// Close ends all activity of the cloud.
func (c *Cloud) Close() { c.Change(func() { c.closed = true }) }

// query returns the parameters of an EC2 call. pairs alternates between names and values.
func query(action string, pairs ...string) url.Values {
	params := url.Values{"Action": {action}, "Version": {"2016-11-15"}}
	for i := 0; i < len(pairs); i += 2 {
		params.Set(pairs[i], pairs[i+1])
	}
	return params
}

// Change runs f with exclusive access to the model.
func (c *Cloud) Change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// later runs f with c.mu held after Options.Delay, unless the zone has failed or the cloud is
// closed by then. zone is empty for a change that depends on no zone.
func (c *Cloud) later(zone string, f func()) {
	time.AfterFunc(c.Delay, func() {
		c.Change(func() {
			zoneDown := zone != "" && zone == c.downZone
			if !c.closed && !zoneDown {
				f()
			}
		})
	})
}

// effect reports a change to Options.Effect, if that is set.
func (c *Cloud) effect(kind string, instance *Instance, what, detail string) {
	if c.Effect != nil {
		c.Effect(Effect{Kind: kind, Instance: instance, What: what, Detail: detail})
	}
}

// AddTable adds a route table and returns its ID. If gateway is set, the table belongs to a
// gateway, and exists only in the model, not in moto.
func (c *Cloud) AddTable(gateway bool) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	added := &table{id: c.newID("rtb"), gateway: gateway, routes: map[string]*Instance{}}
	if !gateway {
		added.id = c.create("rtb", "routeTableId", query("CreateRouteTable", "VpcId", c.VPC))
	}
	c.tables = append(c.tables, added)
	return added.id
}

// Launch adds a running instance. address is its primary address with the subnet's prefix length,
// and zone is a letter. group is the name of its Auto Scaling group, or empty for none.
func (c *Cloud) Launch(zone, address, group string) *Instance {
	c.mu.Lock()
	defer c.mu.Unlock()

	prefix := netip.MustParsePrefix(address)
	instance := &Instance{
		Zone:            Region + zone,
		State:           "running",
		IP:              prefix.Addr(),
		Subnet:          prefix.Masked(),
		SourceDestCheck: true,
		Group:           group,
	}
	if c.subnets[instance.Subnet] == "" {
		createSubnet := query("CreateSubnet",
			"VpcId", c.VPC,
			"CidrBlock", instance.Subnet.String(),
			"AvailabilityZone", instance.Zone)
		c.subnets[instance.Subnet] = c.create("subnet", "subnetId", createSubnet)
	}

	runInstance := query("RunInstances",
		"ImageId", "ami-12c6146b",
		"MinCount", "1",
		"MaxCount", "1",
		"SubnetId", c.subnets[instance.Subnet],
		"PrivateIpAddress", instance.IP.String())
	instance.ID = c.create("i", "instanceId", runInstance)
	instance.NIC = c.create("eni", "networkInterfaceId", query("DescribeInstances", "InstanceId.1", instance.ID))
	instance.MAC = fmt.Sprintf("02:00:00:00:00:%02x", len(c.instances)+1)
	c.instances = append(c.instances, instance)
	return instance
}

// Terminate starts to terminate an instance.
func (c *Cloud) Terminate(instance *Instance) {
	c.mu.Lock()
	defer c.mu.Unlock()

	instance.State = "shutting-down"
	c.later(instance.Zone, func() {
		c.effect("stop", instance, "" /* what */, "" /* detail */)
		for _, volume := range c.volumes {
			if volume.Holder == instance {
				c.release(volume)
			}
		}
		instance.State = "terminated"
		instance.Secondary = nil
		c.repeatInMoto(query("TerminateInstances", "InstanceId.1", instance.ID))
	})
}

// AddVolume adds an available volume with the given Name tag.
func (c *Cloud) AddVolume(zone, name string) *Volume {
	c.mu.Lock()
	defer c.mu.Unlock()

	volume := &Volume{Zone: Region + zone, State: "available", Tags: map[string]string{"Name": name}}
	params := query("CreateVolume",
		"AvailabilityZone", volume.Zone,
		"Size", "4",
		"TagSpecification.1.ResourceType", "volume",
		"TagSpecification.1.Tag.1.Key", "Name",
		"TagSpecification.1.Tag.1.Value", name)
	volume.ID = c.create("vol", "volumeId", params)
	c.volumes = append(c.volumes, volume)
	return volume
}

// Volumes returns all volumes, oldest first.
func (c *Cloud) Volumes() (all []*Volume) {
	c.Change(func() { all = slices.Clone(c.volumes) })
	return all
}

// AddSnapshot adds a completed snapshot of the given age, and returns its ID. The snapshot has the
// volume's tags, as if a schedule had copied them. moto ignores age, and lists the snapshot as new.
func (c *Cloud) AddSnapshot(volume *Volume, age time.Duration) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	params := query("CreateSnapshot", "VolumeId", volume.ID, "TagSpecification.1.ResourceType", "snapshot")
	for i, key := range slices.Sorted(maps.Keys(volume.Tags)) {
		params.Set(fmt.Sprintf("TagSpecification.1.Tag.%d.Key", i+1), key)
		params.Set(fmt.Sprintf("TagSpecification.1.Tag.%d.Value", i+1), volume.Tags[key])
	}

	id := c.create("snap", "snapshotId", params)
	snap := &snapshot{
		id:        id,
		volume:    volume.ID,
		state:     "completed",
		startedAt: time.Now().Add(-age),
		tags:      maps.Clone(volume.Tags),
	}
	c.snapshots = append(c.snapshots, snap)
	c.effect("snapshot", nil /* instance */, snap.id, volume.ID)
	return snap.id
}

// FailZone makes a zone stop responding: nothing in it changes its state any more, and its volumes
// are impaired.
func (c *Cloud) FailZone(zone string) { c.Change(func() { c.downZone = Region + zone }) }

// SetRoute directs a destination to an instance in all tables, as an administrator would.
func (c *Cloud) SetRoute(destination string, instance *Instance) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, table := range c.tables {
		if !table.gateway {
			c.route(table, destination, instance)
		}
	}
}

// Routed reports whether a destination leads to the instance in all tables but those of gateways,
// and the instance accepts routed traffic.
func (c *Cloud) Routed(destination string, instance *Instance) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	leadsElsewhere := func(t *table) bool { return !t.gateway && t.routes[destination] != instance }
	return !instance.SourceDestCheck && !slices.ContainsFunc(c.tables, leadsElsewhere)
}

// Record returns the value of a DNS record, or "".
func (c *Cloud) Record(name string) (value string) {
	c.Change(func() { value = c.records[name].value })
	return value
}

// Calls returns the IAM actions of all permitted calls so far, except dry runs.
func (c *Cloud) Calls() (all []string) {
	c.Change(func() { all = slices.Clone(c.calls) })
	return all
}

// HealthReports returns the reported values of the health metric.
func (c *Cloud) HealthReports() (all []bool) {
	c.Change(func() { all = slices.Clone(c.metrics) })
	return all
}

func find[T any](all []*T, match func(*T) bool) *T {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return nil
}

// instance finds an instance by its own ID or by that of its interface, or returns nil.
func (c *Cloud) instance(id string) *Instance {
	return find(c.instances, func(i *Instance) bool { return i.ID == id || i.NIC == id })
}

func (c *Cloud) volume(id string) *Volume {
	return find(c.volumes, func(v *Volume) bool { return v.ID == id })
}
