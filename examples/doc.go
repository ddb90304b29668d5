// Package examples holds programs that use authd's public API, and are meant to be copied.
//
// The directories python and typescript each have one file that connects an application. The Go
// programs form a separate module, which keeps their dependencies out of authd.
package examples
