// Package e2e tests the built program, alone and with real name servers, mail servers and browsers.
package e2e
