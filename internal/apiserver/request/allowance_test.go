package request

import (
	"reflect"
	"testing"

	"authd/state/accounts"
)

// A suspension is free. If isSuspension overlooked a field, an application could change that field
// without limit, by suspending the tenant again in each request.
func TestIsSuspensionSeesEveryField(t *testing.T) {
	for field := range reflect.TypeFor[accounts.PatchTenant]().Fields() {
		if field.Name == "ID" || field.Name == "Suspended" || field.Name == "ByAdmin" { // which no application sets
			continue
		}
		t.Run(field.Name, func(t *testing.T) {
			tenant := &accounts.Tenant{Suspended: true}
			stored := reflect.ValueOf(tenant).Elem().FieldByName(field.Name)
			if !stored.IsValid() || field.Type != reflect.PointerTo(stored.Type()) {
				t.Fatalf("PatchTenant.%s does not point to the type of a field Tenant.%[1]s", field.Name)
			}
			patch := accounts.PatchTenant{Suspended: new(true)}
			value := nonzeroValue(t, stored.Type())
			reflect.ValueOf(&patch).Elem().FieldByIndex(field.Index).Set(value.Addr())
			if isSuspension(tenant, patch) {
				t.Errorf("isSuspension(suspended tenant, patch that changes %s) = true, want false", field.Name)
			}
			stored.Set(value)
			if !isSuspension(tenant, patch) {
				t.Errorf("isSuspension(suspended tenant, patch that repeats %s) = false, want true", field.Name)
			}
			value.SetZero()
			if isSuspension(tenant, patch) {
				t.Errorf("isSuspension(suspended tenant, patch that clears %s) = true, want false", field.Name)
			}
		})
	}
}

// nonzeroValue returns an addressable value of typ other than the zero value.
func nonzeroValue(t *testing.T, typ reflect.Type) reflect.Value {
	t.Helper()
	v := reflect.New(typ).Elem()
	switch {
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.Append(v, nonzeroValue(t, typ.Elem())))
	case v.CanInt() || v.CanUint():
		v.Set(reflect.ValueOf(1).Convert(typ))
	default:
		t.Fatalf("no example of type %s; add one to nonzeroValue", typ)
	}
	return v
}
