"""The decisions of masters: real classes, without processes or waiting."""
