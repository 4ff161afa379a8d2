"""One site and one scenario, which must end alike however the masters are run."""
