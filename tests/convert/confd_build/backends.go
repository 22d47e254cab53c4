// Replaces backends/client.go of confd, which would link the clients of ten stores.
package backends

import "github.com/kelseyhightower/confd/backends/file"

type StoreClient interface {
    GetValues([]string) (map[string]string, error)
    WatchPrefix(string, []string, uint64, chan bool) (uint64, error)
}

func New(config Config) (StoreClient, error) {
    return file.NewFileClient(config.YAMLFile, config.Filter)
}
