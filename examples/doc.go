// Package examples holds programs that use authd's public API, and are meant to be copied.
//
// They form a separate module, which keeps their dependencies out of authd.
package examples
