// Package console has only tests. They open the pages of the console and the setup page as a
// browser without JavaScript would, and the real API answers the pages' requests.
package console
