// Package postconf reads and changes the Postfix on this machine, with Postfix's own commands. Like
// them, it uses the instance that the environment variable MAIL_CONFIG names, or else the default.
//
// It decides nothing about settings. Package [authd/internal/postfix] does that.
package postconf
