"""The decisions of masters and their supervisor: real classes, without processes or waiting."""
