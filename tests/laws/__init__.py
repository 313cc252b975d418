"""Laws that hold for every run, each as a property over many kinds of input."""
