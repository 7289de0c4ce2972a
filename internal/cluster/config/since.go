package config

import (
	"cmp"
	"fmt"
	"reflect"
	"time"
)

// defaultAuditDays is the default of VolumeSpec.AuditDays. A default tag would put the key into
// every volume, and release 1.0 would refuse it.
const defaultAuditDays = 7

// delegationsOldSince is the cluster version that DelegationsOld needs. A since tag would apply to
// all values of the setting.
const delegationsOldSince = 18

// AuditAge returns the age up to which the audit log should keep its records.
func (v *VolumeSpec) AuditAge() time.Duration {
	return time.Duration(cmp.Or(v.AuditDays, defaultAuditDays)) * 24 * time.Hour
}

// CheckVersion returns an error if v has a setting that nodes at the given cluster version may not
// know.
func (v *VolumeSpec) CheckVersion(version uint32) error {
	if v.Delegations == DelegationsOld && version < delegationsOldSince {
		return needsVersion("`delegations: old`", delegationsOldSince)
	}
	return checkVersion(reflect.ValueOf(v).Elem(), version)
}

// CheckVersion is like VolumeSpec.CheckVersion for the settings of the cluster as a whole.
func (s *Spec) CheckVersion(version uint32) error {
	return checkVersion(reflect.ValueOf(s).Elem(), version)
}

func checkVersion(value reflect.Value, version uint32) error {
	for _, setting := range schemaOf(value.Type()).fields {
		if setting.sinceVersion > version && !setting.of(value).IsZero() {
			return needsVersion(setting.key, setting.sinceVersion)
		}
		for _, inner := range setting.structsIn(value) {
			if err := checkVersion(inner, version); err != nil {
				return err
			}
		}
	}
	return nil
}

// structsIn returns the structs that a field of parent holds.
func (f *field) structsIn(parent reflect.Value) (all []reflect.Value) {
	if !f.holdsStructs() {
		return nil
	}
	value := f.of(parent)
	if !f.isList() {
		return []reflect.Value{value}
	}

	for i := range value.Len() {
		all = append(all, value.Index(i))
	}
	return all
}

func needsVersion(setting string, version uint32) error {
	return fmt.Errorf("the setting %s needs cluster version %d: upgrade all nodes, and finalize the upgrade",
		setting, version)
}

// KeepNewSettings copies from old those settings that v omits and that release 1.0 does not know.
// An API client of that release drops them when it reads a volume and sends it back, which must not
// reset them.
func (v *VolumeSpec) KeepNewSettings(old *VolumeSpec) {
	value := reflect.ValueOf(v).Elem()
	oldValue := reflect.ValueOf(old).Elem()
	for _, setting := range schemaOf(value.Type()).fields {
		if setting.sinceVersion != 0 && setting.of(value).IsZero() {
			setting.of(value).Set(setting.of(oldValue))
		}
	}
}

// KeepUnknownSettings is like KeepNewSettings, but includes the settings of exports, backup jobs
// and other parts of the volume. Current clients remove those by omitting them, so it is only for
// requests from the clients of earlier releases.
func (v *VolumeSpec) KeepUnknownSettings(old *VolumeSpec) {
	keepUnknown(reflect.ValueOf(v).Elem(), reflect.ValueOf(old).Elem())
}

func keepUnknown(value, old reflect.Value) {
	for _, setting := range schemaOf(value.Type()).fields {
		if setting.sinceVersion != 0 && setting.of(value).IsZero() {
			setting.of(value).Set(setting.of(old))
			continue
		}

		for _, inner := range setting.structsIn(value) {
			for _, oldInner := range setting.structsIn(old) {
				// The items of a list are identified by their first key, such as a name or a path.
				if !setting.isList() || reflect.DeepEqual(inner.Field(0).Interface(), oldInner.Field(0).Interface()) {
					keepUnknown(inner, oldInner)
				}
			}
		}
	}
}
